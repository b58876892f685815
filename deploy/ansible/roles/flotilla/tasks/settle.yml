---
- name: Wait for /ready and for the installed certificates to be in use
  flotilla_wait:
    processes: "{{ flotilla_processes }}"
    links: "{{ flotilla_wait_healthy }}"
    timeout: "{{ flotilla_timeout }}"
  when: not ansible_check_mode

# Before the status, which reports a stopped archiver as a problem.
- name: Run archivers and exporters
  ansible.builtin.include_tasks: followers.yml
  when: (flotilla_archivers or flotilla_exporters or flotilla_plan.followers) | length > 0

# Before the status too, which reports a cluster that is not a voter.
- name: Let a new region vote on the automatic homes
  ansible.builtin.include_tasks: voters.yml
  when: flotilla_adding_region and flotilla_wait_healthy | bool and not ansible_check_mode

- name: Wait until all clusters are healthy
  flotilla_command:
    argv: [status, --wait, "--timeout={{ flotilla_timeout }}s"]
  run_once: true
  when: flotilla_wait_healthy | bool and not ansible_check_mode

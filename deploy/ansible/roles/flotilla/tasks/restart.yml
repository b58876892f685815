---
- name: Ask PD
  ansible.builtin.import_tasks: ok-to-stop.yml
  vars: { flotilla_restarting: true }
  when: flotilla_role != 'witness'

# A witness is no member of a cluster. While a cluster is down, an automatic home needs its vote.
- name: Wait until all clusters are healthy
  flotilla_command:
    argv: [status, --wait, "--timeout={{ flotilla_timeout }}s"]
  when:
    - flotilla_role == 'witness'
    - not ansible_check_mode
    - flotilla_cluster not in (flotilla_allow_downtime | string).split(',')

- name: Install the binary
  ansible.builtin.import_tasks: binary.yml

- name: Install the configuration file
  flotilla_copy:
    files: ["{{ flotilla_plan.at_restart[flotilla_role] }}"]
  when: flotilla_role in flotilla_plan.at_restart

- name: Restart the {{ flotilla_role }}
  ansible.builtin.systemd:
    name: flotilla-{{ flotilla_role }}
    daemon_reload: true
    state: restarted

- name: Wait for /ready
  flotilla_wait:
    processes: "{{ {flotilla_role: flotilla_processes[flotilla_role]} }}"
    links: "{{ flotilla_wait_healthy }}"
    timeout: "{{ flotilla_timeout }}"

---
- name: Wait for the links
  ansible.builtin.import_tasks: links.yml

- name: Find the automatic homes that lack a voter
  ansible.builtin.import_tasks: policies.yml

- name: Check that their homes accept the new voters
  flotilla_command:
    argv: [namespace, home, --auto, --dry-run, --, "{{ item.key }}", "{{ item.value }}"]
    # A home refuses until it knows the format level of the new cluster.
    retry_seconds: 20
  loop: "{{ flotilla_status.json | flotilla_lacking_voters | dict2items }}"
  run_once: true

# One by one, which keeps each database in its set. A range would form a new set, with one home.
- name: Add the voters
  ansible.builtin.include_tasks: add-voters.yml
  loop: "{{ flotilla_status.json | flotilla_lacking_voters | list }}"
  loop_control: { loop_var: flotilla_namespace }
  run_once: true

- name: Wait until each automatic home could fail over with all its voters
  flotilla_command:
    argv: [status, --json]
    exit_codes: [0, 1, 3]
  register: flotilla_status
  until: flotilla_status.json | flotilla_is_protected
  retries: "{{ flotilla_timeout | int // 2 }}"
  delay: 2
  run_once: true

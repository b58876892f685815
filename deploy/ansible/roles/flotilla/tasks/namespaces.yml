---
- name: List the namespaces once every cluster has created its first
  flotilla_command:
    argv: [status, --json]
    exit_codes: [0, 1, 3]
  register: flotilla_status
  until: flotilla_status.json | flotilla_is_bootstrapped
  retries: "{{ flotilla_timeout | int // 2 }}"
  delay: 2
  run_once: true

- name: Create synced namespaces where they are missing, and turn sync on where it is off
  flotilla_command:
    argv: "{{ item }}"
  changed_when: true
  loop: >-
    {{ flotilla_status.json
       | flotilla_namespace_commands(flotilla_enable_sync | bool, flotilla_namespaces | default([])) }}
  run_once: true

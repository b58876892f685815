---
- name: Read the homes and their policies
  flotilla_command:
    argv: [status, --json]
    exit_codes: [0, 1, 3]
  register: flotilla_status
  until: flotilla_status.json | flotilla_knows_policies
  retries: "{{ flotilla_timeout | int // 2 }}"
  delay: 2
  run_once: true

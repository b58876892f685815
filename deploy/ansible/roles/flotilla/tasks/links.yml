---
- name: Wait until the full syncs have ended and all links are live
  flotilla_command:
    argv: [lag]
    retry_seconds: "{{ flotilla_timeout }}"
  run_once: true

---
- name: Wait until PD has no operation left
  flotilla_command:
    argv: [operations, --wait, "--timeout={{ flotilla_timeout }}s"]
  run_once: true

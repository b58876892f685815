---
- name: Wait for /ready and for the installed certificates to be in use
  flotilla_wait:
    processes: "{{ flotilla_processes }}"
    links: "{{ flotilla_wait_healthy }}"
    timeout: "{{ flotilla_timeout }}"

- name: Wait until all clusters are healthy
  flotilla_command:
    argv: [status, --wait, "--timeout={{ flotilla_timeout }}s"]
  run_once: true
  when: flotilla_wait_healthy | bool

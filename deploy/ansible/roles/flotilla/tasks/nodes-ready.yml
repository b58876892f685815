---
- name: Wait for /ready of the nodes
  flotilla_wait:
    processes: { node: "{{ flotilla_processes.node }}" }
    certificates: false
    timeout: "{{ flotilla_timeout }}"
  when: "'node' in flotilla_processes and flotilla_wait_healthy | bool"

---
- name: Run flotilla {{ flotilla_argv[0] }}
  flotilla_command:
    argv: "{{ flotilla_argv + flotilla_options }}"
    changes: true
  register: flotilla_result

- name: Show the result
  ansible.builtin.debug: { var: flotilla_result.json }

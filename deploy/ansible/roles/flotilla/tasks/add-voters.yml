---
# The command moves the namespace to the home that it names. So that it undoes no takeover, the home
# is read just before, and the command is not retried.
- name: Find the present home
  ansible.builtin.import_tasks: policies.yml

- name: Make every cluster a voter of {{ flotilla_namespace }}
  vars:
    flotilla_lacking: "{{ flotilla_status.json | flotilla_lacking_voters }}"
  flotilla_command:
    argv: >-
      {{ ['namespace', 'home', '--auto', '--timeout=1s',
          '--', flotilla_namespace, flotilla_lacking[flotilla_namespace]] }}
    # 5: the policy is not in force yet. voters.yml waits for all namespaces at once.
    exit_codes: [0, 5]
  changed_when: true
  run_once: true
  when: flotilla_namespace in flotilla_lacking

---
- name: Create what is missing of the declared namespaces
  vars:
    flotilla_must_finish: >-
      {{ flotilla_wait_healthy | bool and not ansible_check_mode
         and (flotilla_adding_region or not flotilla_only_copies) }}
  flotilla_command:
    argv: >-
      {{ ['namespace', 'apply', flotilla_topology, '--timeout=' ~ flotilla_timeout ~ 's']
         + (['--only-copies'] if flotilla_only_copies else []) }}
    changes: true
    # 6: something is blocked, for example by a cluster that is down or has only just started.
    exit_codes: "{{ [0] if flotilla_must_finish | bool else [0, 6] }}"
    # New clusters refuse until they have raised their format level.
    retry_seconds: 20
  register: flotilla_applied
  run_once: true

- name: Report where the namespaces differ from the topology file
  vars:
    flotilla_findings: >-
      {{ flotilla_applied.json.blocked + ([] if flotilla_only_copies else flotilla_applied.json.differences) }}
  ansible.builtin.debug:
    msg: "{{ flotilla_findings }}"
  run_once: true
  when: flotilla_findings | length > 0

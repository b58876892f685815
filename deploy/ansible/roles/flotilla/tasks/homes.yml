---
- name: Say that the homes are left out
  ansible.builtin.debug:
    msg: >-
      wants.rpo = 0 needs an automatic home, which this run neither checks nor turns on.
      A run without --check and with flotilla_wait_healthy does.
  run_once: true
  when: ansible_check_mode or not flotilla_wait_healthy | bool

- name: Turn the automatic home on
  when: flotilla_wait_healthy | bool and not ansible_check_mode
  vars:
    flotilla_homes: "{{ flotilla_status.json | flotilla_home_plan(flotilla_home | string) }}"
  block:
    - name: Wait for the links
      ansible.builtin.import_tasks: links.yml

    - name: Find the databases without a policy
      ansible.builtin.import_tasks: policies.yml

    - name: Set the policy of the databases that have never had one
      flotilla_command:
        argv: "{{ item + ['--timeout=' ~ flotilla_timeout ~ 's'] }}"
        changes: true
        # New clusters refuse until they have raised their format level.
        retry_seconds: 20
      # Ansible evaluates a loop even if the block is skipped.
      loop: "{{ flotilla_homes.commands if flotilla_status is not skipped else [] }}"
      run_once: true

    - name: Name the namespaces that miss the RPO
      ansible.builtin.debug:
        msg: >-
          warning: wants.rpo = 0 does not hold for {{ flotilla_homes.uncovered | join(', ') }}.
          For a synced namespace, run `flotilla namespace home NAME CLUSTER --auto --wait-regions 1`.
      run_once: true
      when: flotilla_homes.uncovered | length > 0

---
# Runs one command on the control machine, and contacts no host. The play must list the group
# flotilla, because --limit can leave out localhost, and be linear, because of run_once.

- name: Check that the limit leaves a node to wait for
  ansible.builtin.assert:
    that: flotilla_nodes | length == 0 or flotilla_nodes | intersect(ansible_play_hosts_all) | length > 0
    fail_msg: >-
      --limit leaves out every node whose readiness this playbook checks.
      Include at least one of {{ flotilla_nodes | join(', ') }}.
    quiet: true
  vars:
    flotilla_nodes: >-
      {{ groups.flotilla | map('extract', hostvars)
         | selectattr('flotilla_cluster', 'in', flotilla_checked_clusters | map('string') | list)
         | selectattr('flotilla_processes.node', 'defined') | map(attribute='inventory_hostname') | list }}
  run_once: true
  when: ansible_limit is defined and flotilla_wait_healthy | bool

- name: Run flotilla {{ flotilla_argv[0] }}
  flotilla_command:
    argv: "{{ flotilla_argv + flotilla_options }}"
    changes: true
  register: flotilla_result
  run_once: true

- name: Show the result
  ansible.builtin.debug: { var: flotilla_result.json }
  run_once: true

---
# Gives a namespace more partitions in every region. Each copy runs on a node of its own region.
#
#   ansible-playbook -i site/inventory.json split.yml -e split=default -e partitions=4

- name: Check the limit
  ansible.builtin.import_playbook: checks/limit.yml

- name: Split
  hosts: flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  vars:
    flotilla_split_argv: >-
      {{ ['namespace', 'split', split | string, '--partitions=' ~ partitions, '--timeout=' ~ flotilla_timeout ~ 's']
         + ([] if ansible_check_mode else ['--yes']) }}
  tasks:
    - name: Split one cluster after the other
      ansible.builtin.include_role: { name: flotilla, tasks_from: split }
      loop: "{{ range(flotilla_clusters | length) | list }}"
      loop_control: { loop_var: flotilla_round }
      when: not ansible_check_mode

    - name: Return the home
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }
      vars:
        flotilla_argv: "{{ flotilla_split_argv + ['--all-clusters', '--no-copy'] }}"
        flotilla_checked_clusters: []

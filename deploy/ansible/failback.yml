---
# Brings the old home back after a failover. Its cut-off writes are saved, and then undone: it keeps
# its copy of the data and fetches only what differs. No process restarts.
#
#   ansible-playbook -i site/inventory.json failback.yml

- name: Check the limit
  ansible.builtin.import_playbook: checks/limit.yml

- name: Fail back
  hosts: localhost,flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Run
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }
      vars:
        flotilla_argv: [failback]
        flotilla_checked_clusters: "{{ flotilla_clusters }}"

- name: Wait until the nodes are ready
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: nodes-ready }

---
# Brings the old home back after a failover. Its cut-off writes are saved, and then discarded.
#
#   ansible-playbook -i site/inventory.json failback.yml

- name: Fail back
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Run
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }
      vars: { flotilla_argv: [failback] }

- name: Wait until the nodes are ready
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: nodes-ready }

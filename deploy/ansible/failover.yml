---
# Makes a surviving cluster the home after the loss of the old one, whose hosts are not contacted.
# Writes after the safe time can be lost: --check shows that time without acting.
#
#   ansible-playbook -i site/inventory.json failover.yml -e to=virginia

- name: Fail over
  hosts: localhost
  gather_facts: false
  vars: { flotilla_argv: [failover, "--to={{ to }}"] }
  tasks:
    - name: Show the safe time first
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }
      check_mode: true
      when: not ansible_check_mode

    - name: Run
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }

- name: Wait until the nodes are ready
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: nodes-ready }
      when: flotilla_cluster == to | string

---
# Restores a backup into empty namespaces of one cluster.
#
#   ansible-playbook -i site/inventory.json restore.yml -e cluster=paris -e location=DIR

- name: Wait until the nodes are ready
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: nodes-ready }
      when: flotilla_cluster == cluster | string

- name: Restore
  hosts: localhost
  gather_facts: false
  tasks:
    - name: Run
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }
      vars: { flotilla_argv: [restore, "--cluster={{ cluster }}", "--from={{ location }}"] }

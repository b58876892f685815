---
# Restores a backup into empty namespaces of one cluster.
#
#   ansible-playbook -i site/inventory.json restore.yml -e cluster=paris -e location=DIR

- name: Check the limit
  ansible.builtin.import_playbook: checks/limit.yml

- name: Wait until the nodes are ready
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: nodes-ready }
      when: flotilla_cluster == cluster | string

- name: Restore
  hosts: localhost,flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Run
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }
      vars:
        flotilla_argv: [restore, "--cluster={{ cluster }}", "--from={{ location }}"]
        flotilla_checked_clusters: ["{{ cluster }}"]

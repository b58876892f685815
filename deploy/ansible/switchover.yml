---
# Makes another cluster the home of all home namespaces. No write is lost.
#
#   ansible-playbook -i site/inventory.json switchover.yml -e to=virginia

- name: Check the limit
  ansible.builtin.import_playbook: checks/limit.yml

- name: Wait until the nodes are ready
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: nodes-ready }
      when: flotilla_cluster == to | string

- name: Switch over
  hosts: localhost,flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Run
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }
      vars:
        flotilla_argv: [switchover, "--to={{ to }}"]
        flotilla_checked_clusters: ["{{ to }}"]

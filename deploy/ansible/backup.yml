---
# Backs one cluster up, to a directory on this machine or to s3://BUCKET/PREFIX.
#
#   ansible-playbook -i site/inventory.json backup.yml -e cluster=paris -e location=DIR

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

- name: Back up
  hosts: localhost,flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Run
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }
      vars:
        flotilla_argv: [backup, "--cluster={{ cluster }}", "--out={{ location }}", --if-missing]
        flotilla_checked_clusters: ["{{ cluster }}"]

---
# Follows the remedies of `flotilla status` until all regions are healthy. It fails, and names the
# choice, before a step that can lose an acknowledged write. No process restarts, and no home moves.
#
#   ansible-playbook -i site/inventory.json recover.yml

- name: Check the limit
  ansible.builtin.import_playbook: checks/limit.yml

- name: Recover
  hosts: localhost,flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Run
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }
      vars:
        flotilla_argv: [recover, --yes]
        flotilla_checked_clusters: "{{ flotilla_clusters }}"

- name: Wait until the nodes are ready
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: nodes-ready }

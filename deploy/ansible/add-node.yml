---
# Add a [[host]] to the topology file first. This starts it, and waits until PD has moved replicas
# and leaders onto it.
#
#   ansible-playbook -i site/inventory.json add-node.yml

- name: Deploy
  ansible.builtin.import_playbook: deploy.yml

- name: Rebalance
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: rebalance }
      when: not ansible_check_mode

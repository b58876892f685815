---
# Take the role out of the host's `roles` in the topology file first; `roles = []` frees the whole
# machine. This drains a node, stops it and removes it from its cluster. It also removes a syncer,
# or a PD on etcd. The data stays on the disk unless flotilla_delete_data is true.
#
#   ansible-playbook -i site/inventory.json remove-node.yml

- name: Deploy first, so that new nodes can take over
  ansible.builtin.import_playbook: deploy.yml
  vars: { flotilla_removing: true }

- name: Remove processes that the file no longer lists
  hosts: flotilla
  gather_facts: false
  become: true
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Remove
      ansible.builtin.include_role: { name: flotilla, tasks_from: remove }
      loop: "{{ flotilla_plan.surplus }}"
      loop_control: { loop_var: flotilla_surplus, label: "{{ flotilla_surplus.role }}" }

- name: Wait until the remaining processes are ready
  hosts: flotilla
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: settle }
      when: not ansible_check_mode

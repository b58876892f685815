---
# Replaces the CA and all certificates without a restart. Each step reaches every process before
# the next one begins. It does so once for each value of flotilla_rotation, which defaults to
# today's date.
#
#   ansible-playbook -i site/inventory.json replace-ca.yml

- name: Check the selection of hosts
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Refuse --limit
      ansible.builtin.assert:
        that: ansible_limit is not defined
        fail_msg: A host that misses a step could no longer talk to the others. Remove --limit.
        quiet: true

- name: Trust a new CA too
  ansible.builtin.import_playbook: deploy.yml
  vars: { flotilla_render_options: [--replace-ca=add, "--once={{ flotilla_rotation }}"] }

- name: Issue all certificates from it
  ansible.builtin.import_playbook: deploy.yml
  vars: { flotilla_render_options: [--replace-ca=switch] }

- name: Stop trusting the old CA
  ansible.builtin.import_playbook: deploy.yml
  vars: { flotilla_render_options: [--replace-ca=drop] }

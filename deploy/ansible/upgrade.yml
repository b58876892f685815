---
# Install the new release on this machine first, or name it with -e flotilla_binary=PATH. This
# checks it on all hosts, and then upgrades one process at a time: witnesses, PDs, nodes, syncers.
#
#   ansible-playbook -i site/inventory.json upgrade.yml

- name: Deploy another binary
  ansible.builtin.import_playbook: deploy.yml
  vars: { flotilla_upgrading: true }

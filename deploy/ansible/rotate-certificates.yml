---
# Gives every process a new certificate and key without a restart, and waits until it presents
# them. It does so once for each value of flotilla_rotation, which defaults to today's date.
#
#   ansible-playbook -i site/inventory.json rotate-certificates.yml

- name: Deploy new certificates
  ansible.builtin.import_playbook: deploy.yml
  vars: { flotilla_render_options: [--renew, "--once={{ flotilla_rotation }}"] }

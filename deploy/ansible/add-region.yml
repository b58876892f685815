---
# Add the datacenter, its round-trip times, its cluster and its hosts to the topology file first.
# This starts the cluster, links it, creates the other clusters' synced namespaces in it, and makes
# it a voter of each automatic home.
#
#   ansible-playbook -i site/inventory.json add-region.yml

- name: Deploy and link
  ansible.builtin.import_playbook: deploy.yml
  vars: { flotilla_adding_region: true }

- name: Copy the data
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: links }
      when: not ansible_check_mode

    - name: Remove the marker of a new PD
      ansible.builtin.file: { path: "{{ flotilla_dir }}/pd/from-peers", state: absent }
      become: true
      when: "'pd' in flotilla_processes"

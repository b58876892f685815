---
# Fails if --limit selects no host of the deployment. Ansible would skip every play and exit with 0.
# No task can run without a host, so the check is in `hosts`. There, ansible_play_hosts_all lists
# the inventory's hosts within the limit.

- name: Check that the limit selects a host
  hosts: >-
    {{ 'localhost,flotilla'
       if ansible_limit is not defined or ansible_play_hosts_all | intersect(groups.flotilla | default([]))
       else undef(hint='--limit selects no host of the group flotilla. Check the limit and the inventory.') }}
  gather_facts: false
  tasks: []

---
# Makes a surviving cluster the home after the loss of the old one, whose hosts are not contacted.
# Writes after the safe time can be lost: --check shows that time without acting.
# Optional: max_loss for --max-loss, and fence (a list, or names separated by commas) for --fence.
#
#   ansible-playbook -i site/inventory.json failover.yml -e to=virginia

- name: Check the limit
  ansible.builtin.import_playbook: checks/limit.yml

- name: Fail over
  hosts: localhost,flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  vars:
    flotilla_fenced: "{{ ([fence | default([])] | flatten | join(',')).split(',') | map('trim') | select | list }}"
    flotilla_argv: >-
      {{ ['failover', '--to=' ~ to]
         + (['--max-loss=' ~ max_loss] if max_loss is defined else [])
         + flotilla_fenced | map('regex_replace', '^', '--fence=') | list }}
    flotilla_checked_clusters: ["{{ to }}"]
  tasks:
    - name: Show the safe time first
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }
      check_mode: true
      when: not ansible_check_mode

    - name: Run
      ansible.builtin.import_role: { name: flotilla, tasks_from: operate }

- name: Wait until the nodes are ready
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: nodes-ready }
      when: flotilla_cluster == to | string

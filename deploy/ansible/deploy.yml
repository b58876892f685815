---
# Makes the hosts match the topology file: installs what is missing, starts what is stopped, and
# restarts, one at a time, the processes whose files have changed.
#
#   ansible-playbook -i site/inventory.json deploy.yml

- name: Check the limit
  ansible.builtin.import_playbook: checks/limit.yml

- name: Render the topology file
  hosts: localhost,flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Render
      ansible.builtin.import_role: { name: flotilla, tasks_from: render }

- name: Check the limit against the new inventory
  ansible.builtin.import_playbook: checks/limit.yml

- name: Install and start
  hosts: flotilla
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Install
      ansible.builtin.import_role: { name: flotilla, tasks_from: install }

- name: Restart outdated witnesses
  hosts: flotilla
  gather_facts: false
  become: true
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Restart
      ansible.builtin.include_role: { name: flotilla, tasks_from: restart }
      vars: { flotilla_role: witness }
      when: "'witness' in flotilla_plan.restart"

- name: Restart outdated PDs
  hosts: flotilla
  gather_facts: false
  become: true
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Restart
      ansible.builtin.include_role: { name: flotilla, tasks_from: restart }
      vars: { flotilla_role: pd }
      when: "'pd' in flotilla_plan.restart"

- name: Give all clusters the same synced namespaces
  hosts: flotilla
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Share
      ansible.builtin.import_role: { name: flotilla, tasks_from: namespaces }
      when: flotilla_adding_region and not ansible_check_mode

# A missing copy stops its links, for which the following plays wait.
- name: Add the missing copies of declared namespaces
  hosts: flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Apply
      ansible.builtin.include_role: { name: flotilla, tasks_from: declared }
      vars: { flotilla_only_copies: true }
      when: flotilla_namespaces is defined

- name: Restart outdated nodes
  hosts: flotilla
  gather_facts: false
  become: true
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Restart
      ansible.builtin.include_role: { name: flotilla, tasks_from: restart }
      vars: { flotilla_role: node }
      when: "'node' in flotilla_plan.restart"

- name: Restart outdated syncers
  hosts: flotilla
  gather_facts: false
  become: true
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Restart
      ansible.builtin.include_role: { name: flotilla, tasks_from: restart }
      vars: { flotilla_role: syncer }
      when: "'syncer' in flotilla_plan.restart"

- name: Wait until everything is ready
  hosts: flotilla
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Wait
      ansible.builtin.import_role: { name: flotilla, tasks_from: settle }

- name: Create the declared namespaces
  hosts: flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Apply
      ansible.builtin.include_role: { name: flotilla, tasks_from: declared }
      vars: { flotilla_only_copies: false }
      when: flotilla_namespaces is defined

- name: Give the databases the home that the topology file selects
  hosts: flotilla
  strategy: linear
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Assign
      ansible.builtin.include_role: { name: flotilla, tasks_from: homes }
      when: flotilla_home | default('') | string | length > 0

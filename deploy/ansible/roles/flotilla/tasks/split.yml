---
# One round of split.yml. A node has the operator's certificate for its cluster during its copy.

- name: Take the steps before the next copy
  flotilla_command:
    argv: "{{ flotilla_split_argv + ['--all-clusters', '--no-copy'] + flotilla_options }}"
    changes: true
    exit_codes: [0, 6]
  register: flotilla_step
  run_once: true

- name: Choose a node of that cluster
  ansible.builtin.set_fact:
    flotilla_copier: >-
      {{ ansible_play_hosts | map('extract', hostvars)
         | selectattr('flotilla_cluster', 'eq', flotilla_step.json.next)
         | selectattr('flotilla_processes.node', 'defined') | map(attribute='inventory_hostname')
         | first | default(none) }}
  failed_when: flotilla_step.json.next is not none and not flotilla_chosen.ansible_facts.flotilla_copier
  register: flotilla_chosen
  run_once: true

- name: Copy there
  when: inventory_hostname == flotilla_copier
  become: true
  vars:
    flotilla_pem: /run/flotilla-split.pem
    flotilla_listed: >-
      {{ (lookup('ansible.builtin.file', flotilla_site ~ '/clusters.json') | from_json).clusters
         | selectattr('name', 'eq', flotilla_cluster) | first }}
  block:
    - name: Lend the certificate
      ansible.builtin.copy:
        src: "{{ flotilla_site }}/{{ flotilla_listed.client.cert }}"
        dest: "{{ flotilla_pem }}"
        mode: "0600"
      diff: false

    - name: Run flotilla namespace split
      ansible.builtin.command:
        argv: >-
          {{ ['/usr/local/bin/flotilla'] + flotilla_split_argv + flotilla_options
             + ['--ca=/etc/flotilla/ca.pem', '--cert=' ~ flotilla_pem, '--key=' ~ flotilla_pem]
             + flotilla_listed.pd | map(attribute='rpc') | map('regex_replace', '^', '--pd-rpc=') | list }}
      changed_when: true
  always:
    - name: Delete the certificate
      ansible.builtin.file: { path: "{{ flotilla_pem }}", state: absent }

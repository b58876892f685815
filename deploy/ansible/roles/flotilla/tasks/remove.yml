---
- name: Move the replicas away
  flotilla_command:
    argv: [member, drain, "{{ inventory_hostname }}", "--cluster={{ flotilla_cluster }}"]
    changes: true
  when: flotilla_surplus.active and flotilla_surplus.role == 'node'

- name: Ask PD
  ansible.builtin.import_tasks: ok-to-stop.yml
  vars: { flotilla_role: "{{ flotilla_surplus.role }}" }
  when: flotilla_surplus.active

- name: Stop the process
  ansible.builtin.systemd:
    name: flotilla-{{ flotilla_surplus.role }}
    enabled: false
    state: stopped
  when: flotilla_surplus.active or flotilla_surplus.enabled

# PD refuses until it has missed the member's heartbeats.
- name: Remove the member from its cluster
  flotilla_command:
    argv:
      - member
      - remove
      - "{{ inventory_hostname }}"
      - --role={{ flotilla_surplus.role }}
      - --cluster={{ flotilla_cluster }}
    changes: true
    retry_seconds: "{{ flotilla_timeout }}"
  when: not ansible_check_mode

# The configuration file goes last: it marks the removal as unfinished.
- name: Delete its files
  ansible.builtin.file: { path: "{{ item }}", state: absent }
  loop: "{{ ([flotilla_surplus.dir] if flotilla_delete_data | bool else []) + flotilla_surplus.files }}"

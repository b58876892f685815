---
- name: Render the topology file
  flotilla_command:
    argv: "{{ ['topology', 'render', flotilla_topology, '--out=' ~ flotilla_site] + flotilla_render_options }}"
    changes: true
  run_once: true

- name: Read the inventory again
  ansible.builtin.meta: refresh_inventory

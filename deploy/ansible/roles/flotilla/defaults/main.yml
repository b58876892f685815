---
# Set these with -e, or in group_vars/ beside the inventory. docs/operate/playbooks.md explains them.

flotilla_site: "{{ ansible_inventory_sources[0] | dirname }}"
flotilla_topology: >-
  {{ [flotilla_site, (lookup('ansible.builtin.file', flotilla_site ~ '/rendered.json') | from_json).source]
     | path_join }}
flotilla_binary: flotilla
flotilla_host_binary: "{{ flotilla_binary }}"
flotilla_timeout: 600
flotilla_wait_healthy: true
flotilla_allow_downtime: ""
flotilla_enable_sync: false
flotilla_delete_data: false
flotilla_rotation: "{{ now(utc=true, fmt='%Y-%m-%d') }}"
flotilla_options: []

# Set these for single hosts, in host_vars/.
flotilla_archivers: {}
flotilla_exporters: {}

# The playbooks that build on deploy.yml set these.
flotilla_render_options: []
flotilla_adding_region: false
flotilla_removing: false
flotilla_upgrading: false

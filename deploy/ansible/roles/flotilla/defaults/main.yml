---
# Set these with -e, or in group_vars/ beside the inventory. See also docs/operate/playbooks.md.

# The output directory of rendering.
flotilla_site: "{{ ansible_inventory_sources[0] | dirname }}"
# The topology file, by default the one last rendered. If it is set, the playbook also does the
# first rendering; Ansible then warns once that the inventory is missing.
flotilla_topology: >-
  {{ [flotilla_site, (lookup('ansible.builtin.file', flotilla_site ~ '/rendered.json') | from_json).source]
     | path_join }}
# The command line on the control machine.
flotilla_binary: flotilla
# The file that hosts get, if they have another architecture.
flotilla_host_binary: "{{ flotilla_binary }}"
# Seconds that each wait for readiness, health, links or rebalancing may take.
flotilla_timeout: 600
# false skips the waits for links, for a healthy status, and for /ready around a backup, a restore
# or a move of the home. It also skips turning on the automatic home, and making a new region a
# voter. Use it while a host is down or a link is paused.
flotilla_wait_healthy: true
# Clusters, separated by commas, whose processes restart without ok-to-stop, or a witness that
# restarts without a healthy status. A cluster with a sole replica needs it.
flotilla_allow_downtime: ""
# Lets add-region.yml turn sync on, which cannot be undone.
flotilla_enable_sync: false
# Lets remove-node.yml delete the data directory.
flotilla_delete_data: false
# The label of a rotation. Certificates and the CA are replaced once for each label.
flotilla_rotation: "{{ now(utc=true, fmt='%Y-%m-%d') }}"
# Further arguments for the command of backup.yml, restore.yml, switchover.yml, failover.yml,
# failback.yml, recover.yml or split.yml. backup.yml always passes --if-missing.
flotilla_options: []

# flotilla_home is in the inventory: the first cluster, if the topology file selects an automatic
# home. An empty value skips that step. A database without a home gets that of the lowest database
# that has one, or else this one. Consecutive databases with the same home and policy share a
# command, and so fail over together.

# Set these for single hosts, in host_vars/. Every key of an entry is optional. The run fails if the
# process exits within 8 s. Upgrades and rotations cover it even after its entry is deleted.
flotilla_archivers: {}
flotilla_exporters: {}

# The playbooks that build on deploy.yml set these.
flotilla_render_options: []
flotilla_adding_region: false
flotilla_removing: false
flotilla_upgrading: false

---
# The only syncer of a strict home or its standby cannot restart without a pause of the writes.
# flotilla_binary may be a release before 0.5.0, which approves that without the option.
- name: Look for --allow-pause
  flotilla_command:
    argv: [member, ok-to-stop, --help]
  register: flotilla_stop_help
  when: flotilla_role == 'syncer' and flotilla_restarting | default(false)

- name: Wait for ok-to-stop
  flotilla_command:
    argv: "{{ flotilla_stop_argv + (['--allow-pause'] if flotilla_may_pause | bool else []) }}"
  vars:
    flotilla_may_pause: "{{ '--allow-pause' in flotilla_stop_help.stdout_lines | default([]) | join }}"
    flotilla_stop_argv:
      - member
      - ok-to-stop
      - "{{ inventory_hostname }}"
      - --role={{ flotilla_role }}
      - --cluster={{ flotilla_cluster }}
      - --wait
      - --timeout={{ flotilla_timeout }}s
      - --json
  register: flotilla_stop
  when:
    - not ansible_check_mode
    - flotilla_cluster not in (flotilla_allow_downtime | string).split(',')

- name: Say which writes will pause
  ansible.builtin.debug:
    var: flotilla_stop.json.warnings
  when: flotilla_stop.json.warnings | default([]) | length > 0

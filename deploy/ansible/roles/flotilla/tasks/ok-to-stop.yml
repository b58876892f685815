---
- name: Wait for ok-to-stop
  flotilla_command:
    argv:
      - member
      - ok-to-stop
      - "{{ inventory_hostname }}"
      - --role={{ flotilla_role }}
      - --cluster={{ flotilla_cluster }}
      - --wait
      - --timeout={{ flotilla_timeout }}s
  when:
    - not ansible_check_mode
    - flotilla_cluster not in (flotilla_allow_downtime | string).split(',')

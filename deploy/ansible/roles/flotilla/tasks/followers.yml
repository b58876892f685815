---
- name: Install the files of archivers and exporters
  flotilla_followers:
    archivers: "{{ flotilla_archivers }}"
    exporters: "{{ flotilla_exporters }}"
    installed: "{{ flotilla_plan.followers }}"
    site: "{{ flotilla_site }}"
    cluster: "{{ flotilla_cluster }}"
    units: "{{ role_path }}/../../../systemd"
    has_servers: "{{ flotilla_processes | length > 0 }}"
  register: flotilla_following

- name: Stop those that are to be absent
  ansible.builtin.systemd: { name: "{{ item }}", enabled: false, state: stopped }
  loop: "{{ flotilla_following.stop }}"

- name: Delete their files
  ansible.builtin.file: { path: "{{ item }}", state: absent }
  loop: "{{ flotilla_following.delete }}"

- name: Start or restart the others
  when: flotilla_following.restart | length > 0 and not ansible_check_mode
  block:
    - name: Start them, and enable them at boot
      ansible.builtin.systemd: { name: "{{ item }}", daemon_reload: true, enabled: true, state: restarted }
      loop: "{{ flotilla_following.restart }}"

    # Less than the units' RestartSec, so that one that has failed is still down.
    - name: Give them time to refuse their options or location
      ansible.builtin.wait_for: { timeout: 8 }

    - name: Check that they still run, or show their log
      ansible.builtin.command:
        argv:
          - sh
          - -c
          - systemctl is-active "$0" || { journalctl --unit="$0" --lines=20 --output=cat; exit 1; }
          - "{{ item }}"
      changed_when: false
      loop: "{{ flotilla_following.restart }}"

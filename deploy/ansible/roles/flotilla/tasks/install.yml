---
- name: Compare the host with its rendered files
  flotilla_compare:
    rendered: "{{ flotilla_site }}/hosts/{{ inventory_hostname }}"
    units: "{{ role_path }}/../../../systemd"
    binary: "{{ flotilla_host_binary }}"
    roles: "{{ flotilla_processes | list }}"
    upgrading: "{{ flotilla_upgrading }}"
    removing: "{{ flotilla_removing }}"
  register: flotilla_plan

- name: Create the group
  ansible.builtin.group: { name: flotilla, system: true }
  when: flotilla_plan.create_user

- name: Create the user
  ansible.builtin.user:
    name: flotilla
    group: flotilla
    system: true
    home: /var/lib/flotilla
    create_home: false
    shell: /usr/sbin/nologin
  when: flotilla_plan.create_user

- name: Create directories
  ansible.builtin.file:
    path: "{{ item.path }}"
    state: directory
    owner: "{{ item.owner }}"
    group: "{{ item.owner }}"
    mode: "{{ item.mode }}"
  loop: "{{ flotilla_plan.directories }}"
  loop_control: { label: "{{ item.path }}" }

- name: Copy the binary under a temporary name
  ansible.builtin.copy:
    src: "{{ flotilla_plan.binary }}"
    dest: /usr/local/bin/flotilla.new
    owner: root
    group: root
    mode: "0755"
  when: flotilla_plan.binary is not none

- name: Check the binary and the configuration before they replace anything
  flotilla_copy:
    files: "{{ flotilla_plan.rendered }}"
    check:
      binary: /usr/local/bin/flotilla{{ '' if flotilla_plan.binary is none else '.new' }}
      roles: "{{ flotilla_plan.start | union(flotilla_plan.restart) }}"
      starting: "{{ flotilla_plan.start }}"
  when: flotilla_plan.start | union(flotilla_plan.restart) | length > 0 and not ansible_check_mode

- name: Copy the configuration, certificates and units
  flotilla_copy:
    files: "{{ flotilla_plan.copies }}"
  when: flotilla_plan.copies | length > 0

- name: Install the binary for processes that will start
  ansible.builtin.import_tasks: binary.yml
  when: flotilla_plan.start | length > 0

# A PD that has created its databases already ignores the file.
- name: Have the databases of a new region answer LOADING until they are whole
  when: flotilla_adding_region and 'pd' in flotilla_plan.start and not ansible_check_mode
  block:
    - name: Create the state directory, as systemd would
      ansible.builtin.file: { path: /var/lib/flotilla, state: directory, mode: "0755" }

    - name: Create PD's directory and its marker
      ansible.builtin.file:
        path: "{{ flotilla_dir }}/{{ item.path }}"
        state: "{{ item.state }}"
        owner: flotilla
        group: flotilla
        mode: "{{ item.mode }}"
      loop:
        - { path: pd, state: directory, mode: "0700" }
        - { path: pd/from-peers, state: touch, mode: "0600" }

- name: Start processes, and enable them at boot
  ansible.builtin.systemd:
    name: flotilla-{{ item }}
    daemon_reload: true
    enabled: true
    state: started
  loop: "{{ flotilla_plan.start }}"
  when: not ansible_check_mode

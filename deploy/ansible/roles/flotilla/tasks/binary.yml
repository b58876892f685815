---
# The installed name always holds a whole program. The host's second process finds nothing to do.
- name: Install the checked binary, and keep the previous one
  ansible.builtin.shell:
    cmd: "{ [ ! -e flotilla ] || ln -f flotilla flotilla.previous; } && mv flotilla.new flotilla"
    chdir: /usr/local/bin
    removes: flotilla.new
  when: flotilla_plan.binary is not none

# A stopped agent (102) reads the file when it starts. main.yml reports all other failures.
- name: Reload the agent
  ansible.builtin.command: tierce config reload
  register: tierce__reload
  failed_when: false

# Otherwise the next run would see no change, and the next boot would use the refused file.
- name: Put the old file back
  ansible.builtin.command:
    argv: [mv, "{{ tierce__written.backup_file }}", "{{ tierce__file }}"]
  when: tierce__reload.rc not in [0, 102] and tierce__written.backup_file is defined

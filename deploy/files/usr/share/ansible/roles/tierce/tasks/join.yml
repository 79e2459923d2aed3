# An invitation is a secret. So these tasks log nothing, and the last one shows only their errors.
- name: Create an invitation
  ansible.builtin.command:
    argv: [tierce, invite, "{{ inventory_hostname }}", --ttl, 10m, --output, json]
  delegate_to: "{{ tierce_founder }}"
  throttle: 1
  register: tierce__invite
  failed_when: false
  no_log: true

- name: Use the invitation
  ansible.builtin.command:
    cmd: tierce join -
    stdin: "{{ (tierce__invite.stdout | from_json).invitations[0].invitation }}"
  register: tierce__join
  failed_when: false
  no_log: true
  when: tierce__invite.rc == 0

- name: Report why the machine could not join
  ansible.builtin.fail:
    msg: "{{ tierce__join.stderr | default(tierce__invite.stderr) or tierce__join.msg }}"
  when: tierce__join.rc | default(1) != 0

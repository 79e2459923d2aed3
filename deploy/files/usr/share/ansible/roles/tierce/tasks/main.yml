- name: Set up Tierce, and stop on all machines at the first failure
  any_errors_fatal: true
  block:
    - name: Check the variables
      ansible.builtin.assert:
        quiet: true
        that:
          - tierce_tenant is defined
          - inventory_hostname in tierce__members
          - tierce_arbitrators is subset(tierce__members)
          - tierce_founder in tierce__sites
          - tierce_grants.values() is subset(tierce__sites)
          - tierce_config is not search('(?m)^\s*(pki|data|node)\s*=\s*[\x22\x27]')
        fail_msg: Correct the variable in this assertion. See /usr/share/doc/tierce/how-to/ansible.md.

    - name: Install the package
      ansible.builtin.apt:
        deb: "{{ tierce_package }}"
      # An upgrade restarts the daemon, which needs the votes of the other members.
      throttle: 1
      when: tierce_package | length > 0

    - name: See whether the machine has joined
      ansible.builtin.stat:
        path: "{{ tierce__identity }}"
        get_attributes: false
        get_mime: false
      register: tierce__joined

    - name: Refuse to found a second cluster
      ansible.builtin.assert:
        quiet: true
        that:
          - tierce__members is subset(ansible_play_batch)
          - tierce__members | map('extract', hostvars, ['tierce__joined', 'stat', 'exists'])
            is not any
        fail_msg: >-
          {{ tierce_founder }} has no certificate, but the cluster may exist already.
          For a new cluster, run the role on all members at once.
          Otherwise, set tierce_founder to the site that has the certificate authority.
      when: tierce__is_founder and not tierce__joined.stat.exists

    - name: Write agent.toml
      ansible.builtin.template:
        src: agent.toml.j2
        dest: "{{ tierce__file }}"
        mode: "0600"
        backup: true
        validate: tierce config check %s
      register: tierce__written
      # The other sites must still reload the files that they have accepted.
      ignore_errors: true
      when: tierce__is_site

    - name: Apply the file
      ansible.builtin.include_tasks: reload.yml
      when: tierce__written is changed and tierce__joined.stat.exists and not ansible_check_mode

    - name: Report a refused file
      ansible.builtin.fail:
        msg: >-
          The old agent.toml stays.
          {{ tierce__written.stdout | default(tierce__written.msg) | default('') }}
          {{ tierce__written.stderr | default(tierce__reload.stderr) | default('') }}
      when: tierce__written is failed or tierce__reload.rc | default(0) not in [0, 102]

    - name: Found the cluster
      # The output has invitations, which are secrets.
      ansible.builtin.shell: touch {{ tierce__new }} && tierce init --no-start >/dev/null
      when: tierce__is_founder and not tierce__joined.stat.exists

    - name: Start the daemon
      # Ansible's service module chooses systemd where that is installed but does not run.
      ansible.builtin.shell: |
        name=tierce-{{ 'agent' if tierce__is_site else 'arbitrator' }}
        manage() {
          if [ -d /run/systemd/system ]; then systemctl $1 $name; else /etc/init.d/$name $1; fi
        }
        manage status >/dev/null || { echo starting; manage start; }
      register: tierce__start
      changed_when: "'starting' in tierce__start.stdout_lines"
      when: tierce__is_founder or tierce__joined.stat.exists

    - name: Join the cluster
      ansible.builtin.include_tasks: join.yml
      when: not (tierce__is_founder or tierce__joined.stat.exists or ansible_check_mode)

    - name: Wait until each site has a majority and the same settings as the others
      ansible.builtin.shell: tierce --timeout 2s status --linear && tierce config diff
      register: tierce__status
      until: tierce__status is succeeded
      retries: "{{ tierce_wait }}"
      delay: 1
      changed_when: false
      when: tierce__is_site and not ansible_check_mode

    - name: Grant the tickets of a new cluster
      ansible.builtin.shell:
        cmd: |
          set -e
          {% for ticket, site in tierce_grants.items() %}
          if ! grep -qxF {{ ticket | quote }} {{ tierce__new }}; then
            tierce tickets grant {{ ticket | quote }} --to {{ site | quote }} --yes
            echo {{ ticket | quote }} >>{{ tierce__new }}
          fi
          {% endfor %}
          rm {{ tierce__new }}
        removes: "{{ tierce__new }}"
      register: tierce__granted
      # For a moment, a new cluster lacks its tickets (105) or the site is not ready (75, 106, 113).
      until: tierce__granted.rc not in [75, 105, 106, 113]
      retries: "{{ tierce_wait }}"
      delay: 1
      when: tierce__is_founder

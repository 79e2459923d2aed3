tierce__members: "{{ groups[tierce_group] | default([]) }}"
tierce__sites: "{{ tierce__members | reject('in', tierce_arbitrators) | list }}"
tierce__is_site: "{{ inventory_hostname in tierce__sites }}"
tierce__is_founder: "{{ inventory_hostname == tierce_founder }}"
tierce__file: /etc/tierce/agent.toml
# This file exists from the founding until the first grants are made.
tierce__new: /etc/tierce/ansible-grants-pending
tierce__identity: >-
  {{ '/var/lib/tierce/pki/cert.pem' if tierce__is_site
     else '/var/lib/tierce-arbitrator/tenants/' ~ tierce_tenant }}

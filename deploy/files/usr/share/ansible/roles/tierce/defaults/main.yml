# ansible.md in Tierce's documentation explains each variable.
tierce_group: tierce
tierce_founder: "{{ tierce__sites | first }}"
tierce_config: ""
tierce_grants: {}
tierce_package: ""
tierce_wait: 60
tierce_arbitrators: []

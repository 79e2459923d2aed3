<cib crm_feature_set="3.20.0" validate-with="pacemaker-4.0" admin_epoch="0" epoch="5" num_updates="164" have-quorum="1" dc-uuid="1" execution-date="1700001890">
  <configuration>
    <crm_config />
    <nodes>
      <node id="1" uname="ctl1">
        <instance_attributes id="instance_attributes-0">
          <nvpair name="role" value="controller" id="nvpair-1" />
        </instance_attributes>
      </node>
    </nodes>
    <resources>
      <primitive id="fence-ipmi" class="stonith" type="fence_ipmilan">
        <operations>
          <op name="monitor" interval="60" id="op-6" />
        </operations>
      </primitive>
      <primitive id="compute1" class="ocf" provider="pacemaker" type="remote">
        <instance_attributes id="instance_attributes-7">
          <nvpair name="reconnect_interval" value="60" id="nvpair-8" />
          <nvpair name="server" value="192.0.2.41" id="nvpair-9" />
        </instance_attributes>
        <operations>
          <op name="monitor" interval="20" id="op-10" />
        </operations>
      </primitive>
    </resources>
    <constraints>
      </constraints>
    <rsc_defaults>
      <meta_attributes id="rsc_defaults--meta_attributes">
        <nvpair id="rsc-defaults--migration-threshold" name="migration-threshold" value="5000" />
        <nvpair id="rsc-defaults--failure-timeout" name="failure-timeout" value="60s" />
      </meta_attributes>
    </rsc_defaults>
  </configuration>
  <status>
    <node_state id="1" uname="ctl1" in_ccm="true" crmd="online" join="member" expected="member">
      <lrm id="1">
        <lrm_resources>
          <lrm_resource id="fence-ipmi" class="stonith" type="fence_ipmilan">
            <lrm_rsc_op id="fence-ipmi_last_0" operation_key="fence-ipmi_monitor_0" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.20.0" transition-key="1:-1:7:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:7;1:-1:7:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" on_node="ctl1" call-id="1" rc-code="7" op-status="0" interval="0" last-rc-change="1700000000" exec-time="0" queue-time="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8" />
          </lrm_resource>
          <lrm_resource id="compute1" class="ocf" provider="pacemaker" type="remote">
            <lrm_rsc_op id="compute1_last_0" operation_key="compute1_start_0" operation="start" crm-debug-origin="crm_simulate" crm_feature_set="3.20.0" transition-key="6:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;6:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" on_node="ctl1" call-id="6" rc-code="0" op-status="0" interval="0" last-rc-change="1700000990" exec-time="0" queue-time="0" op-digest="c3062590163cedf43bcc225d90a261be" />
            <lrm_rsc_op id="compute1_monitor_20000" operation_key="compute1_monitor_20000" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.20.0" transition-key="7:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:0;7:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" on_node="ctl1" call-id="7" rc-code="0" op-status="0" interval="20000" last-rc-change="1700000990" exec-time="0" queue-time="0" op-digest="6d972df2e1098f79f345c1a8f5cb4994" />
            <lrm_rsc_op id="compute1_last_failure_0" operation_key="compute1_monitor_20000" operation="monitor" crm-debug-origin="crm_simulate" crm_feature_set="3.20.0" transition-key="3:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" transition-magic="0:7;3:-1:0:xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx" exit-reason="" on_node="ctl1" call-id="4" rc-code="7" op-status="0" interval="20000" last-rc-change="1700000900" exec-time="0" queue-time="0" op-digest="6d972df2e1098f79f345c1a8f5cb4994" />
          </lrm_resource>
        </lrm_resources>
      </lrm>
      <transient_attributes id="1">
        <instance_attributes id="transient_attributes-1-instance_attributes">
          <nvpair id="transient-attributes-1-fail-count-compute1-monitor-20000" name="fail-count-compute1#monitor_20000" value="1" />
          <nvpair id="transient-attributes-1-last-failure-compute1-monitor-20000" name="last-failure-compute1#monitor_20000" value="1700000900" />
        </instance_attributes>
      </transient_attributes>
    </node_state>
    <node_state id="compute1" uname="compute1" remote_node="true" in_ccm="true" node_fenced="0" crmd="offline" join="down" expected="down" crm-debug-origin="simulate_fencing_action">
      <lrm id="compute1">
        <lrm_resources>
          </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>
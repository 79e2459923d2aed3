<cib crm_feature_set="3.16.1" validate-with="pacemaker-3.9" admin_epoch="0" epoch="5" num_updates="2" have-quorum="1" dc-uuid="1" execution-date="1700000000"><configuration>
<crm_config><cluster_property_set id="opts"><nvpair id="o1" name="stonith-enabled" value="false"/><nvpair id="o2" name="no-quorum-policy" value="freeze"/></cluster_property_set></crm_config>
<nodes><node id="1" uname="node1"/></nodes>
<resources>
<primitive id="x" class="ocf" provider="pacemaker" type="Dummy"><meta_attributes id="x-m"><nvpair id="x-target_role" name="target-role" value="Stopped"/></meta_attributes></primitive>
<primitive id="y" class="ocf" provider="pacemaker" type="Dummy"></primitive>
<clone id="k"><group id="g"><primitive id="a" class="ocf" provider="pacemaker" type="Dummy"></primitive>
</group></clone>
<primitive id="b" class="ocf" provider="pacemaker" type="Dummy"><meta_attributes id="b-m"><nvpair id="b-resource_stickiness" name="resource-stickiness" value="100"/></meta_attributes></primitive>
</resources>
<constraints><rsc_order id="o-x-y" first="x" then="y"/>
<rsc_colocation id="c-k-y" rsc="k" with-rsc="y" score="INFINITY"/>
<rsc_colocation id="c-b-k" rsc="b" with-rsc="k" score="INFINITY"/>
</constraints></configuration>
<status>
<node_state id="1" uname="node1" in_ccm="true" crmd="online" join="member" expected="member"><lrm id="1"><lrm_resources>
<lrm_resource id="x" class="ocf" provider="pacemaker" type="Dummy"><lrm_rsc_op id="x_last_0" operation_key="x_start_0" operation="start" crm_feature_set="3.16.1" transition-key="2:1:0:11111111-2222-3333-4444-555555555555" transition-magic="0:0;2:1:0:11111111-2222-3333-4444-555555555555" call-id="2" rc-code="0" op-status="0" interval="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/></lrm_resource>
<lrm_resource id="y" class="ocf" provider="pacemaker" type="Dummy"><lrm_rsc_op id="y_last_0" operation_key="y_start_0" operation="start" crm_feature_set="3.16.1" transition-key="2:1:0:11111111-2222-3333-4444-555555555555" transition-magic="0:0;2:1:0:11111111-2222-3333-4444-555555555555" call-id="2" rc-code="0" op-status="0" interval="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/></lrm_resource>
<lrm_resource id="a" class="ocf" provider="pacemaker" type="Dummy"><lrm_rsc_op id="a_last_0" operation_key="a_start_0" operation="start" crm_feature_set="3.16.1" transition-key="2:1:0:11111111-2222-3333-4444-555555555555" transition-magic="0:0;2:1:0:11111111-2222-3333-4444-555555555555" call-id="2" rc-code="0" op-status="0" interval="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/></lrm_resource>
<lrm_resource id="b" class="ocf" provider="pacemaker" type="Dummy"><lrm_rsc_op id="b_last_0" operation_key="b_start_0" operation="start" crm_feature_set="3.16.1" transition-key="2:1:0:11111111-2222-3333-4444-555555555555" transition-magic="0:0;2:1:0:11111111-2222-3333-4444-555555555555" call-id="2" rc-code="0" op-status="0" interval="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/></lrm_resource>
</lrm_resources></lrm></node_state>
</status></cib>

<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Tierce</short>
  <description>Sites and arbitrators of Tierce speak QUIC to each other (9930). The nodes within a site have their ring (5411) and their announcements of crashes (5412), which nobody outside needs to reach.</description>
  <port protocol="udp" port="9930"/>
</service>

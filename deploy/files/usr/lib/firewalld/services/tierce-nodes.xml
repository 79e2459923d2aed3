<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>Tierce nodes</short>
  <description>The nodes within a site have their ring (5411) and their announcements of crashes (5412), which nobody outside needs to reach.</description>
  <port protocol="udp" port="5411-5412"/>
</service>

<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>khactl cluster member</short>
  <description>The Kubernetes API, the agent and its metrics, the VIP lease and etcd.</description>
  <port protocol="tcp" port="2379-2380"/>
  <port protocol="tcp" port="6443"/>
  <port protocol="tcp" port="9440"/>
  <port protocol="tcp" port="9443"/>
  <port protocol="udp" port="9443"/>
</service>

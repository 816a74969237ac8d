<?xml version="1.0" encoding="utf-8"?>
<service>
  <short>khactl node</short>
  <description>The kubelet. The node agent opens the built-in pod network's port itself.</description>
  <port protocol="tcp" port="10250"/>
</service>

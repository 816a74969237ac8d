//! khanode, the node agent: it runs containerd, the kubelet and the pod network as the leader describes them.

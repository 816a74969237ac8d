//! The built-in pod network of one host: the VXLAN device, routes, masquerading and the CNI configuration.

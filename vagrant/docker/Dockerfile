# A container that Vagrant can use like a box: Debian with systemd, sshd and the user vagrant. lab.rb builds it.
ARG BASE=debian:bookworm-slim
FROM $BASE

COPY install-packages boot /usr/local/sbin/
RUN install-packages

# These units would act on the kernel, devices and consoles that the container shares with its host.
RUN systemctl mask systemd-udevd.service systemd-sysctl.service systemd-binfmt.service systemd-timesyncd.service \
      systemd-modules-load.service systemd-pstore.service proc-sys-fs-binfmt_misc.automount getty.target console-getty.service \
      sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount sys-fs-fuse-connections.mount dev-hugepages.mount

# Each container gets its own machine ID, and packages may start their services.
RUN : >/etc/machine-id && rm -f /var/lib/dbus/machine-id /usr/sbin/policy-rc.d

# Vagrant replaces its well-known key at the first start.
ARG VAGRANT_PUB
RUN useradd --create-home --shell /bin/bash vagrant && \
    echo 'vagrant ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/vagrant && \
    mkdir -m 0700 /home/vagrant/.ssh && \
    echo "$VAGRANT_PUB" >/home/vagrant/.ssh/authorized_keys && \
    chown -R vagrant:vagrant /home/vagrant/.ssh

ENV container=docker
# The Docker provider ignores `vagrant halt --force`, so every halt is a power cut.
STOPSIGNAL SIGKILL
CMD ["/usr/local/sbin/boot"]

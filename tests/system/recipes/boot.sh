#!/bin/sh
# Boots Debian with systemd as its init: unshare --mount sh boot.sh CGROUP SYSTEM DISK [BWRAP_FLAG...]
#
# SYSTEM stays unchanged: the machine writes to DISK, which outlasts a reboot. Of the kernel's
# settings, it can change only those of the caller's network namespace.
set -eu
cgroup=$1 system=$2
cd "$3"
shift 3

echo $$ >"$cgroup/cgroup.procs"
mkdir -p changes work root docker containerd home
mount -t overlay -o "lowerdir=$system,upperdir=changes,workdir=work" overlay root
cp --remove-destination /etc/resolv.conf root/etc
echo '127.0.0.1 localhost' >root/etc/hosts

# Docker's own overlays cannot be stored on an overlay, so its directories are bound.
exec env -i container=test \
    bwrap --unshare-pid --unshare-ipc --unshare-uts --unshare-cgroup --as-pid-1 --die-with-parent \
    --bind root / --bind docker /var/lib/docker --bind containerd /var/lib/containerd --bind home /root \
    --proc /proc --ro-bind /proc/sys /proc/sys --bind /proc/sys/net /proc/sys/net --dev /dev \
    --ro-bind /sys /sys --bind "$cgroup" /sys/fs/cgroup --tmpfs /run "$@" \
    setpriv --bounding-set -sys_module,-sys_time,-sys_boot,-sys_rawio,-syslog \
    sh -c 'mount --make-rshared / && echo booting && exec /lib/systemd/systemd --system'

#!/bin/sh
# Boots systemd as the init of a container: boot.sh CGROUP DIR PROGRAM DEPLOY
# It sees this machine's /usr read-only, and no units but those in DIR/etc.
set -eu
cgroup=$1 dir=$2 program=$3 deploy=$4

echo $$ > "$cgroup/cgroup.procs"
cd "$dir"
mkdir -p etc/systemd/system
echo 'root:x:0:0::/root:/bin/sh' > etc/passwd
echo 'root:x:0:' > etc/group
cp /etc/resolv.conf /etc/os-release etc
for target in default sysinit basic multi-user; do
    printf '[Unit]\nAllowIsolate=yes\n' > "etc/systemd/system/$target.target"
done
# There is no journal.
printf '[Manager]\nDefaultStandardOutput=null\n' > etc/systemd/system.conf

exec env -i container=test SYSTEMD_UNIT_PATH=/etc/systemd/system SYSTEMD_GENERATOR_PATH=/none \
    bwrap --unshare-pid --unshare-ipc --unshare-uts --unshare-cgroup --as-pid-1 --die-with-parent \
    --cap-drop CAP_SYS_MODULE --cap-drop CAP_SYS_TIME --cap-drop CAP_SYS_BOOT \
    --bind "$dir" / --ro-bind /usr /usr --tmpfs /usr/local/bin --tmpfs /usr/lib/sysusers.d \
    --symlink usr/bin /bin --symlink usr/lib /lib --symlink usr/lib64 /lib64 \
    --proc /proc --ro-bind /proc/sys /proc/sys --dev /dev \
    --ro-bind /sys /sys --bind "$cgroup" /sys/fs/cgroup --tmpfs /run --tmpfs /tmp --dir /var/tmp \
    --ro-bind "$program" /src/target/release/EMNetChain --ro-bind "$deploy" /src/deploy \
    sh -c 'mount --make-rshared / && exec /lib/systemd/systemd --system'

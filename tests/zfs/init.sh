#!/busybox sh
# The guest's first process. Mounts the directories in /shares, then runs each line from the console as a command.
set -e
/busybox mkdir -p /proc /sys /dev /tmp /run /etc /root
/busybox mount -t proc proc /proc
/busybox mount -t sysfs sysfs /sys
/busybox mount -t devtmpfs devtmpfs /dev
/busybox mkdir /dev/shm
/busybox ip link set lo up
for module in /modules/*; do /busybox insmod "$module"; done
echo 4 > /sys/module/zfs/parameters/zfs_txg_history # a long history is slow to read
while read -r tag directory; do
    /busybox mkdir -p "$directory"
    /busybox mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 "$tag" "$directory"
done < /shares
for directory in bin sbin lib lib64; do /busybox ln -s "usr/$directory" "/$directory"; done
echo root:x:0:0::/root:/bin/sh > /etc/passwd
echo 127.0.0.1 localhost guest > /etc/hosts
/busybox hostname guest
/busybox stty -echo -onlcr

export PATH=/zfs:/usr/sbin:/usr/bin LD_LIBRARY_PATH=/zfs HOME=/root LC_ALL=C.UTF-8
set +e
true
while printf '\nexit status %d\n' $? && read -r command; do
    /busybox sh -c "$command" < /dev/null
done

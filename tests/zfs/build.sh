#!/bin/sh
# Builds OpenZFS for Debian's kernel, in a Debian 12 root. Leaves the kernel and the files of an initramfs in /guest.
set -eu
export DEBIAN_FRONTEND=noninteractive
apt-get update
apt-get install --yes --no-install-recommends -o Dpkg::Options::=--force-unsafe-io linux-headers-amd64 gcc make libc6-dev kmod perl
common=$(echo /usr/src/linux-headers-*-common)
kernel=$(basename "$common" -common | sed s,linux-headers-,,)-amd64

# Only unpacked: their scripts would build an initramfs, and compile with debug information.
mkdir -p /unpacked && cd /unpacked
apt-get download "linux-image-$kernel" busybox-static zfs-dkms zfsutils-linux libzfs4linux libzpool5linux libnvpair3linux libuutil3linux
for package in *.deb; do dpkg-deb --extract "$package" .; done

cd usr/src/zfs-*
export KCFLAGS=-g0 TEST_JOBS=1
./configure --with-config=kernel --disable-dependency-tracking --with-linux="$common" --with-linux-obj="/usr/src/linux-headers-$kernel"
make -j1 -C module

# The modules are numbered in the order in which they must be loaded.
find module -name '*.ko' -exec install -D -t "/unpacked/lib/modules/$kernel/extra" {} +
depmod --basedir /unpacked "$kernel"
mkdir -p /guest/initramfs/modules /guest/initramfs/zfs
number=10
for module in $(modprobe --dirname /unpacked --set-version "$kernel" --show-depends --all virtio_pci virtio_blk 9pnet_virtio 9p zfs |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
    number=$((number + 1))
    cp "$module" "/guest/initramfs/modules/$number-$(basename "$module")"
done
cd /unpacked
cp -a bin/busybox /guest/initramfs
cp -a sbin/zfs sbin/zpool lib/x86_64-linux-gnu/* /guest/initramfs/zfs
cp "boot/vmlinuz-$kernel" /guest/vmlinuz

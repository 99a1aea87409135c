# Prints one word for each fact of this host that action_plugins/zapfs_nodes.py needs. Arguments: its devices.
set -eu
node=/var/lib/zapfs/node

if [ -e $node/node.json ]; then echo member; fi
if [ -e $node/master.key ]; then echo full; fi
if [ -e $node/join.key ]; then echo joining; fi
if [ -e $node/gateway.toml ] || [ -e $node/file.toml ]; then echo started; fi
if [ -e /etc/zapfs-firewall.nft ]; then echo firewall; fi
if systemctl is-active --quiet zapfs-node; then echo running; fi
if systemctl is-enabled --quiet zapfs-node 2>/dev/null; then echo enabled; fi
for role in server manager file metadata database; do
    if systemctl is-enabled --quiet zapfs-$role 2>/dev/null; then echo other; fi
done
for device in "$@"; do
    if [ -e "$device/device.json" ]; then echo data; else echo blank; fi
done
pid=$(systemctl show --property MainPID --value zapfs-node)
if [ "$pid" != 0 ] && ! grep --quiet --fixed-strings "$(realpath /opt/zapfs/.venv)/" "/proc/$pid/cmdline"; then
    echo outdated
fi

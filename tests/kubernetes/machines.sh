#!/bin/bash
# The machines of tests/kubernetes/cluster.py: a hub with the control plane, DNS and kube-proxy, and nodes with a kubelet.
# Each has its own network, mount, PID, IPC, UTS and cgroup namespaces, and no route to the real machine's network.
# The working directory has the configuration files. Requires cgroup v1.
set -euo pipefail
SELF=$(realpath "$0")
HUB=10.200.0.1
HIERARCHIES="cpu cpuacct cpuset memory devices freezer blkio pids systemd"
ISOLATED=(unshare --net --mount --pid --ipc --uts --cgroup --fork --kill-child --mount-proc catatonit --)

wait_for() {
    for _ in $(seq 1200); do "$@" &>/dev/null && return; sleep 0.5; done
    echo "timed out waiting for: $*" >&2
    return 1
}

init_of() { pgrep --parent "$(cat "$1/pid")" --exact catatonit; }

# Moves this shell to the cgroup NAME and prints its directories. It is below PARENT, or else below the current cgroup,
# whose limits therefore still apply.
join_cgroup() { # NAME [PARENT]
    for hierarchy in $HIERARCHIES; do
        parent=/sys/fs/cgroup/$hierarchy${2:-$(sed -nE "s/^[0-9]+:(name=)?$hierarchy://p" /proc/self/cgroup)}
        mkdir -p "$parent/$1"
        echo "$parent/$1"
        case $hierarchy in
            cpuset) for name in cpus mems; do cat "$parent/cpuset.$name" >"$parent/$1/cpuset.$name"; done ;;
            cpu) echo 2048 >"$parent/$1/cpu.shares" ;; # the whole cluster would otherwise compete as one process
        esac
        echo $BASHPID >"$parent/$1/cgroup.procs"
    done
}

# Afterwards only the machine's own cgroup is visible, and only the sysctls of its network are writable.
confine() {
    umount --recursive --lazy /sys
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    for hierarchy in $HIERARCHIES; do
        mkdir "/sys/fs/cgroup/$hierarchy"
        mount -t cgroup -o "${hierarchy/systemd/none,name=systemd}" cgroup "/sys/fs/cgroup/$hierarchy"
    done
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    mount -t tmpfs tmpfs /run
    ip link set lo up
    sysctl -q net.ipv4.ip_forward=1
}

start_hub() {
    mkdir hub
    (join_cgroup "zapfs-kubernetes-$$" >cgroups && exec setsid "${ISOLATED[@]}" "$SELF" hub) </dev/null &>hub/log &
    echo $! >hub/pid
    wait_for test -e hub/started -o ! -e "/proc/$!"
    [ -e hub/started ] || { cat hub/log >&2 && return 1; }
}

hub() {
    confine
    mount --bind resolv.conf /etc/resolv.conf
    ip link add hub address 02:00:00:00:00:01 type bridge
    ip address add $HUB/24 dev hub
    ip link set hub up
    ip route add 10.96.0.0/16 dev hub
    sysctl -q net.ipv4.conf.{all,hub}.send_redirects=0
    etcd --data-dir /run/etcd --{listen,advertise}-client-urls=http://127.0.0.1:2379 &>hub/etcd.log &
    kube-apiserver --etcd-servers=http://127.0.0.1:2379 --{bind,advertise}-address=$HUB --cert-dir=. \
        --token-auth-file=tokens --authorization-mode=RBAC --service-account-issuer=zapfs-tests \
        --service-account-{,signing-}key-file=accounts.key --service-cluster-ip-range=10.96.0.0/16 \
        --kubelet-preferred-address-types=InternalIP &>hub/apiserver.log &
    wait_for kubectl get --raw /readyz
    kubectl create --validate=false --filename objects.json
    common=(--kubeconfig=kubeconfig --leader-elect=false --secure-port=0)
    kube-scheduler "${common[@]}" &>hub/scheduler.log &
    kube-controller-manager "${common[@]}" --root-ca-file=apiserver.crt --flex-volume-plugin-dir=/run/flex \
        &>hub/controllers.log &
    coredns -conf Corefile &>hub/coredns.log &
    # One proxy serves all nodes. The zeros keep it from changing the connection tracking of the real machine.
    kube-proxy --kubeconfig=kubeconfig --hostname-override=hub --masquerade-all --oom-score-adj=0 \
        --conntrack-max-per-core=0 --conntrack-tcp-timeout-{established,close-wait}=0 &>hub/proxy.log &
    touch hub/started
    wait
}

# In the hub: unpacks images into the directory from which nodes get hard links.
import_images() { # DIRECTORY ARCHIVE
    containerd --config containerd.toml --root "$1" &>hub/images.log &
    wait_for test -S /run/containerd/containerd.sock
    ctr --namespace k8s.io images import "$2"
    kill $! && wait $!
}

# In the hub.
start_node() { # NUMBER
    (join_cgroup "node$1" / >/dev/null && exec setsid "${ISOLATED[@]}" "$SELF" node "$1") </dev/null &>"node$1/log.txt" &
    echo $! >"node$1/pid"
    wait_for init_of "node$1"
    ip link add "node$1" type veth peer name eth0 address "$(printf 02:00:00:00:01:%02x "$1")" netns "$(init_of "node$1")"
    ip link set "node$1" master hub up
    ip link set "node$1" type bridge_slave hairpin on # a Service may lead back to the same node
    ip route replace "10.244.$1.0/24" via "10.200.0.$((10 + $1))"
}

# In the hub: a power cut, except that the page cache survives.
stop_node() { # NUMBER
    init=$(init_of "node$1")
    ip link delete "node$1"
    kill -KILL "$init"
    wait_for test ! -e "/proc/$init"
}

node() { # NUMBER
    confine
    cd "node$1"
    hostname "node$1"
    mount --bind lib /var/lib
    mount --bind log /var/log
    # The kubelet insists on these values of the whole kernel. It gets private files instead.
    for pair in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file=$(mktemp -p /run)
        echo "${pair#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${pair%=*}"
    done
    mount --make-rshared /
    wait_for ip link set eth0 up
    ip address add "10.200.0.$((10 + $1))/24" dev eth0
    ip route add 10.244.0.0/16 via $HUB
    ip route add 10.96.0.0/16 via $HUB
    install -D pods.conflist /run/cni-config/pods.conflist
    # Without a fixed address, the bridge changes it whenever the pod with the lowest one is deleted.
    ip link add pods address "$(printf 02:00:00:00:02:%02x "$1")" type bridge
    containerd --config ../containerd.toml &>>containerd.log &
    wait_for test -S /run/containerd/containerd.sock
    exec kubelet --config ../kubelet.json --kubeconfig ../kubeconfig --node-ip "10.200.0.$((10 + $1))" &>>kubelet.log
}

in_hub() { exec nsenter --target "$(init_of hub)" --net --mount --pid --cgroup env --chdir="$1" "${@:2}"; } # DIRECTORY COMMAND...

# The nodes end with the hub's PID namespace.
stop_hub() {
    if init=$(init_of hub); then
        kill -KILL "$init"
        wait_for test ! -e "/proc/$init"
    fi
    while read -r cgroup; do
        if [ -d "$cgroup" ]; then wait_for find "$cgroup" -depth -type d -delete; fi
    done <cgroups
}

"$@"

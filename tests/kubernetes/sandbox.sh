#!/usr/bin/env bash
# Runs a real Kubernetes with one node and no registry. Needs root, Debian, iptables, micromamba and cgroup v1.
#
#     sandbox.sh start            install the programs in build/kubernetes, and start the cluster
#     sandbox.sh import FILE      import the images of `docker save`
#     sandbox.sh run COMMAND...   run a command that can reach the cluster, such as `kubectl get pods`
#     sandbox.sh stop             delete the cluster, and keep the programs
#
# A kubelet changes kernel settings, mounts, cgroups and the firewall. So the cluster has its own namespaces, a
# read-only /proc/sys, and no network link to the host.
set -euo pipefail
script=$(realpath "${BASH_SOURCE[0]}")
folder=$(realpath -m "$(dirname "$script")/../../build/kubernetes")
state=$folder/state
address=10.244.0.1
controllers=(blkio cpu cpuacct cpuset devices freezer memory pids systemd)
export PATH=$folder/conda/bin:$folder/debian/usr/bin:$folder/debian/usr/sbin:$PATH KUBECONFIG=$state/kubeconfig

fail() { echo "$1" >&2; exit 1; }

wait_for() {
  for _ in $(seq 600); do
    "$@" > /dev/null 2>&1 && return
    sleep 0.3
  done
  fail "No success within three minutes: $*. The logs are in $state/logs."
}

background() { setsid "$@" < /dev/null >> "$state/logs/$1.log" 2>&1 & }

enter_cgroups() { while read -r cgroup; do echo $$ > "$cgroup/cgroup.procs"; done < "$state/cgroups"; }

install_programs() {
  [ -e "$folder/installed" ] && return
  echo "Installing Kubernetes and Helm in $folder."
  mkdir -p "$folder/debian"
  # The packages are only unpacked, because their installation would start services on the host.
  (cd "$folder/debian" && apt-get download -qq containerd containernetworking-plugins runc tini 2> /dev/null) ||
    fail "Debian's containerd could not be downloaded. Try \`apt-get update\`."
  for package in "$folder"/debian/*.deb; do dpkg --extract "$package" "$folder/debian" && rm "$package"; done
  "${MAMBA:-micromamba}" create --yes --quiet --prefix "$folder/conda" --override-channels --channel conda-forge \
    kubernetes-{server,node,client}=1.34 kubernetes-helm etcd coredns
  touch "$folder/installed"
}

# The new cgroups lie below those of the caller, so the caller's limits still apply.
create_cgroups() {
  for controller in "${controllers[@]}"; do
    own=/sys/fs/cgroup/$controller$(grep -E "[:,=]$controller[:,]" /proc/self/cgroup | cut -d: -f3)
    mkdir "$own/mufakat-kubernetes-$$"
    echo "$own/mufakat-kubernetes-$$" >> "$state/cgroups"
    # An empty cpuset accepts no process.
    [ "$controller" != cpuset ] || for file in cpuset.{cpus,mems}; do
      cat "$own/$file" > "$own/mufakat-kubernetes-$$/$file"
    done
  done
}

cover() { echo "$2" > "$state/covers/${1//\//_}" && mount --bind -o ro "$state/covers/${1//\//_}" "$1"; }

# Runs as process 1 of the new namespaces.
seal() {
  hostname sandbox
  mount -t tmpfs tmpfs /run
  for fixed in /var/lib /var/log; do
    mkdir -p "$state/root$fixed" && mount --bind "$state/root$fixed" "$fixed"
  done
  cover /etc/hosts "127.0.0.1 localhost"$'\n'"$address sandbox"
  cover /etc/resolv.conf "nameserver $address"

  # runc reads the mount table, and must find only the cgroups of this namespace there.
  umount --recursive /sys/fs/cgroup
  mount -t sysfs -o ro sysfs /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  for controller in "${controllers[@]}"; do
    mkdir "/sys/fs/cgroup/$controller"
    mount -t cgroup -o "${controller/systemd/none,name=systemd}" cgroup "/sys/fs/cgroup/$controller"
  done

  # Only /proc/sys/net belongs to the namespace. The kubelet writes no kernel setting that has the value it wants, so
  # it gets plain files with these values.
  mount --bind /proc/sys /proc/sys
  mount --bind /proc/sys/net /proc/sys/net
  mount -o remount,bind,ro /proc/sys
  cover /proc/sys/vm/overcommit_memory 1
  cover /proc/sys/kernel/panic 10
  cover /proc/sys/kernel/panic_on_oops 1
  # The kubelet needs shared mounts. `unshare` has made them private, so none propagates to the host.
  mount --make-rshared /

  # Without a fixed hardware address, the bridge changes it when pods come and go.
  ip link add cni0 address 02:00:00:00:00:01 type bridge
  ip address add "$address/24" dev cni0
  ip link set lo up
  ip link set cni0 up
  ip route add 10.96.0.0/16 dev cni0
  sysctl --quiet net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
  touch "$state/sealed"
  exec tini-static -- sleep infinity
}

# All parts share one certificate and one token, which is enough without a network.
configure() {
  openssl req -x509 -newkey rsa:2048 -nodes -days 7 -subj /CN=sandbox -keyout key.pem -out cert.pem \
    -addext "subjectAltName=IP:$address,IP:10.96.0.1" 2> /dev/null
  token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" > tokens.csv
  {
    kubectl config set-cluster sandbox --server "https://$address:6443" --certificate-authority "$state/cert.pem"
    kubectl config set-credentials admin --token "$token"
    kubectl config set-context sandbox --cluster sandbox --user admin
    kubectl config use-context sandbox
  } > /dev/null
  mkdir cni
  cat > cni/pods.conflist << END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "hairpinMode": true,
  "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
  cat > containerd.toml << END
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "$state/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "mufakat-pause:test"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$folder/debian/usr/lib/cni", conf_dir = "$state/cni"}
END
  cat > kubelet.yaml << END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
clusterDNS: [$address]
clusterDomain: cluster.local
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
failCgroupV1: false
failSwapOn: false
featureGates: {KubeletInUserNamespace: true}
oomScoreAdj: 0
resolvConf: ""
volumePluginDir: $state/plugins
# The disk belongs to the host, and a deleted image cannot be pulled again.
evictionHard: {memory.available: 0%, nodefs.available: 0%, nodefs.inodesFree: 0%, imagefs.available: 0%}
imageGCHighThresholdPercent: 100
END
  # Many clusters cache their names for 30 s, also those of pods that have a new address.
  cat > Corefile << END
cluster.local {
  bind $address
  kubernetes {
    kubeconfig $KUBECONFIG
    ttl 30
  }
  cache 30
}
. {
  bind $address
  template ANY ANY {
    rcode NXDOMAIN
  }
}
END
}

# Each volume is used once. Unlike `hostPath`, the type `local` applies a pod's fsGroup.
volumes() {
  cat << END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
  for number in $(seq 100); do
    mkdir -p "volumes/$number" && mkdir -m 700 "volumes/$number/lost+found"
    cat << END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 100Gi}
  local: {path: $state/volumes/$number}
  nodeAffinity:
    required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/os, operator: In, values: [linux]}]]}
  storageClassName: local
END
  done
}

# Each pod needs a container that only holds its namespaces.
import_pause_image() {
  mkdir pause && cd pause
  echo 'int pause(void); int main(void) { for (;;) pause(); }' | gcc -static -x c -o pause -
  tar --create --file layer.tar pause
  cat > config.json << END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Entrypoint": ["/pause"]},
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -d ' ' -f 1)"]}}
END
  echo '[{"Config": "config.json", "RepoTags": ["mufakat-pause:test"], "Layers": ["layer.tar"]}]' > manifest.json
  tar --create config.json layer.tar manifest.json | ctr --namespace k8s.io images import - > /dev/null
  cd ..
}

start_services() {
  cd "$state"
  configure
  background etcd --data-dir etcd --unsafe-no-fsync --log-level warn
  background containerd --config containerd.toml
  background kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address $address --advertise-address $address \
    --service-cluster-ip-range 10.96.0.0/16 --tls-cert-file cert.pem --tls-private-key-file key.pem \
    --token-auth-file tokens.csv --authorization-mode RBAC --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file key.pem --service-account-signing-key-file key.pem
  wait_for ctr version
  import_pause_image
  wait_for kubectl get --raw /readyz
  # With leader election, these two would exit on a busy host.
  background kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --root-ca-file cert.pem \
    --service-account-private-key-file key.pem --flex-volume-plugin-dir plugins
  background kube-scheduler --kubeconfig kubeconfig --leader-elect=false
  background kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip $address
  wait_for kubectl wait --for condition=Ready node/sandbox --timeout 1s
  # The zeros stop kube-proxy from changing the connection tracking of the host.
  background kube-proxy --kubeconfig kubeconfig --cluster-cidr 10.244.0.0/24 --oom-score-adj 0 \
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
  background coredns -conf Corefile
  volumes | kubectl create --filename - > /dev/null
  wait_for getent hosts kubernetes.default.svc.cluster.local
}

case ${1:-} in
start)
  [ "$(id -u)" = 0 ] && [ -d /sys/fs/cgroup/freezer ] && command -v iptables > /dev/null ||
    fail "The sandbox needs root, iptables and cgroup v1. Name another test cluster with CONTEXT=NAME."
  [ ! -e "$state" ] || fail "A sandbox exists. Delete it with: $script stop"
  install_programs
  echo "Starting Kubernetes."
  mkdir -p "$state"/{covers,logs}
  create_cgroups
  enter_cgroups
  background unshare --cgroup --ipc --mount --net --pid --uts --fork --mount-proc --propagation private \
    "$script" _seal
  wait_for test -e "$state/sealed"
  pgrep --parent $! > "$state/pid"
  "$script" run "$script" _start_services
  ;;
import) exec "$script" run ctr --namespace k8s.io images import - < "$2" > /dev/null ;;
run)
  [ -s "$state/pid" ] || fail "No sandbox is running. Start it with: $script start"
  enter_cgroups
  # The host's proxy variables would redirect kubectl and the probes.
  exec nsenter --target "$(cat "$state/pid")" --cgroup --ipc --mount --net --pid --uts \
    env --ignore-environment --chdir "$PWD" HOME="$state" KUBECONFIG="$KUBECONFIG" PATH="$PATH" "${@:2}"
  ;;
stop)
  [ -e "$state" ] || exit 0
  # The end of process 1 ends all processes, mounts and links of the namespaces. After a restart of the host, the
  # stored number may belong to another process.
  pid=$(cat "$state/pid" 2> /dev/null || true)
  if [ -n "$pid" ] && grep --quiet --no-messages mufakat-kubernetes "/proc/$pid/cgroup"; then
    kill -KILL "$pid"
    wait_for test ! -e "/proc/$pid"
  fi
  [ ! -e "$state/cgroups" ] || while read -r cgroup; do
    [ ! -e "$cgroup" ] || wait_for find "$cgroup" -depth -type d -delete
  done < "$state/cgroups"
  rm --recursive --force --one-file-system "$state"
  ;;
_seal) seal ;;
_start_services) start_services ;;
*) fail "Usage: $script start | import FILE | run COMMAND... | stop" ;;
esac

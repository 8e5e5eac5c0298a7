# The files of a small kubeadm master in $PWD/old, and its snapshot in etcd.db. Sourced in network and PID namespaces of its own.
ip link set lo up
ip address add 192.0.2.1/32 dev lo

certificate() { name=$1; shift; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$name -keyout old/pki/$name.key -out old/pki/$name.crt "$@" 2>/dev/null; }
flag() { echo "    - --$2" >>old/manifests/$1.yaml; }
put() { etcdctl put "$@" >/dev/null; }
snapshot() { etcdctl snapshot save etcd.db >/dev/null 2>&1; }
init() { "$XEBEC_BINARY" init --config-dir "$PWD/new" --name m1 --from-kubeadm old --etcd-snapshot etcd.db "$@"; }
api() { path=$1; shift; curl -sSf --noproxy '*' --cacert old/pki/ca.crt --cert new/pki/admin.crt --key new/pki/admin.key "$@" "https://192.0.2.1:6443$path"; }
state() { find old new tmp etcd.db -printf '%p\n' -type f -exec sha256sum {} + | sort; }

mkdir -p old/pki old/manifests new tmp
export TMPDIR=$PWD/tmp XEBEC_NO_SYSTEMD=1 ETCDCTL_ENDPOINTS=http://127.0.0.1:12379
echo "{dataDir: $PWD/new/data, backup: {directory: $PWD/new/backups}}" >new/config.yaml

for name in ca front-proxy-ca sa; do certificate $name; done
certificate apiserver -addext subjectAltName=DNS:api.example.com,DNS:kubernetes.default.svc.corp.test
openssl pkey -in old/pki/sa.key -pubout -out old/pki/sa.pub
echo '{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}' >old/audit.yaml

for name in kube-apiserver kube-controller-manager kube-scheduler; do
    printf 'spec:\n  containers:\n  - name: %s\n    image: k8s:v1.34.3\n    command:\n    - %s\n' $name $name >old/manifests/$name.yaml
done
flag kube-apiserver advertise-address=192.0.2.1
flag kube-apiserver kubelet-client-certificate=/etc/kubernetes/pki/apiserver-kubelet-client.crt
flag kube-apiserver service-cluster-ip-range=10.96.0.0/12
flag kube-apiserver audit-policy-file=/etc/kubernetes/audit.yaml
flag kube-apiserver "audit-log-path=$PWD/new/audit.log"

"$XEBEC_BINARY" store --data-dir etcd --listen-client-urls $ETCDCTL_ENDPOINTS --advertise-client-urls $ETCDCTL_ENDPOINTS \
    --listen-peer-urls http://127.0.0.1:12380 2>etcd.log &
curl -sf --noproxy '*' --retry 60 --retry-delay 1 --retry-all-errors $ETCDCTL_ENDPOINTS/readyz >/dev/null

object() { put /registry/$1 "{\"apiVersion\": \"v1\", \"kind\": \"$2\", \"metadata\": {\"name\": \"${1##*/}\", \"namespace\": \"$3\", \"uid\": \"$1\"}, $4}"; }
object namespaces/kube-system Namespace '' '"status": {"phase": "Active"}'
object secrets/kube-system/kept Secret kube-system '"data": {"a": "a2VwdA=="}'
object configmaps/kube-system/extension-apiserver-authentication ConfigMap kube-system \
    "\"data\": {\"client-ca-file\": \"$(awk '{printf "%s\\n", $0}' old/pki/ca.crt)\"}"
snapshot

# Usage, in a new mount namespace: HOST_DIR KEPT_DIR... -- COMMAND...
# Gives a node its own directories, and runs the command. The kept directories stay the machine's.
host=$1
shift
kept=
while [ "$1" != -- ]; do
    kept="$kept$1
"
    shift
done
shift
IFS='
'
set -f

# Without this, the machine and the other nodes would see what is mounted at the path.
stop_propagation() {
    mount --make-slave "$(findmnt --noheadings --first-only --output TARGET --target "$1")"
}

# Mounts below the path reach the host's directory, and from there the node's other processes.
share() {
    mkdir -p "$host/$1" "$2"
    stop_propagation "$2"
    mount --rbind "$host/$1" "$2"
}

# The working directory still leads to what the mount has covered.
cover() (
    mkdir -p "$host/$1"
    stop_propagation "$2"
    stop_propagation "$host/.."
    cd "$2" || exit
    mount --bind --make-private "$host/$1" "$2"

    for dir in $kept; do
        case $dir in "$2"/*)
            mkdir -p "$dir"
            mount --no-canonicalize --bind --make-slave ".${dir#"$2"}" "$dir"
        esac
    done
    case $host in "$2"/*)
        mount --no-canonicalize --move ".${host#"$2"}" "$host"
    esac
)

cover run /run
cover var-lib /var/lib
share kubelet /var/lib/kubelet
share cdi /run/cdi
share log /var/log
share cni /etc/cni/net.d
share opt-cni /opt/cni

# As systemd does. A pod's mountPropagation needs it.
mount --make-rshared /
exec "$@"

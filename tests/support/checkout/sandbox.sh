# The shell in which pages.py runs the documentation's command lines: what is there before the
# first one, functions that prepare what a page assumes, and stand-ins for programs that need more
# than a sandbox. RESULTS is the folder for the output and the exit code of each command.

cp -a /etc "$HOME/etc"
mount --bind "$HOME/etc" /etc
mkdir "$HOME/lib"
mount --bind "$HOME/lib" /var/lib
ip link set lo up
ip route add local 10.0.0.0/8 dev lo
export REDISCLI_HISTFILE=/dev/null
server=

# Run one command of a page.
step() {
    eval "$2" >"$RESULTS/$1" 2>&1 </dev/null
    echo $? >"$RESULTS/$1.code"
}

# Give names to addresses: name_hosts ADDRESS NAME...
name_hosts() {
    echo "$*" >>/etc/hosts
}

# Wait until a command is successful.
wait_for() {
    until "$@" >/dev/null 2>&1; do sleep 0.2; done
}

# Run a Redis server: start_redis HOST PORT [DIRECTIVE...]
# With PROGRAM="sentrio node", it is one of ours.
start_redis() {
    mkdir -p "$HOME/$1:$2"
    command ${PROGRAM:-redis-server} --bind "$1" --bind-source-addr "$1" --port "$2" \
        --protected-mode no --daemonize yes --save '' --repl-diskless-sync-delay 0 \
        --cluster-node-timeout 1000 --dir "$HOME/$1:$2" "${@:3}"
    wait_for redis-cli -h "$1" -p "$2" PING
}

# Run a cluster of Redis servers: start_cluster MASTERS HOST:PORT...
# The others are replicas. They know each other from the start, so the cluster is ready at once.
start_cluster() {
    local masters=$1 at=0 place id lines=() ids
    ids=(3c3a0c74aae0 7d21f0b49c13 b91e5a67d802 c8f4103be75a d05b9e62a1f7 e6a97c3d0b48)
    shift
    for place in "$@"; do
        id=${ids[at]}$(printf %028d 0)
        ids[at]=$id
        if ((at < masters)); then
            lines+=("$id $place@1${place##*:} master - 0 0 $((at + 1)) connected \
$((16384 * at / masters))-$((16384 * (at + 1) / masters - 1))")
        else
            lines+=("$id $place@1${place##*:} slave ${ids[at - masters]} 0 0 0 connected")
        fi
        at=$((at + 1))
    done
    at=0
    for place in "$@"; do
        mkdir -p "$HOME/$place"
        {
            printf '%s\n' "${lines[@]}" | sed "s/^\(${ids[at]} [^ ]* \)/\1myself,/"
            echo "vars currentEpoch $masters lastVoteEpoch 0"
        } >"$HOME/$place/nodes.conf"
        start_redis "${place%:*}" "${place##*:}" --cluster-enabled yes
        at=$((at + 1))
    done
    for place in "$@"; do
        wait_for eval "redis-cli -h ${place%:*} -p ${place##*:} CLUSTER INFO | grep state:ok"
    done
}

# Run a managed cluster of masters, with one sentinel: start_managed_cluster HOST:PORT...
start_managed_cluster() {
    local place sentinel=${1%:*}:2${1##*:}
    for place in "$@"; do
        PROGRAM="sentrio node" start_redis "${place%:*}" "${place##*:}" --cluster-enabled yes \
            --appendonly yes --sync-sentinels "$sentinel"
    done
    echo "sentinel monitor-cluster shop ${1%:*} ${1##*:} 1" >"$HOME/$sentinel.conf"
    command sentrio sentinel "$HOME/$sentinel.conf" --bind "${1%:*}" --port "${sentinel##*:}" \
        --protected-mode no --daemonize yes
    command sentrio cluster create "$@" --replicas 0 --yes
}

# Kill a node of `sentrio up`: kill_node PORT
kill_node() {
    local pid
    for pid in $(pgrep -f "127.0.0.1:$1"); do
        kill -KILL "$pid"
        # A dying process loses its title before the supervisor can learn that it has ended.
        wait_for eval "! kill -0 $pid"
    done
}

# End all servers and start again.
end_servers() {
    kill -KILL -1
    wait
    server=
    rm -rf sentrio-cluster
}

# Answer the tool's questions with yes. A server that would keep the terminal goes to the
# background when it is ready, as if the reader had opened another terminal. `sentrio up` without
# options finds the cluster that an earlier page has started.
sentrio() {
    local log
    case $1 in
        up)
            [[ $* == up && -e sentrio-cluster ]] && redis-cli -p 7001 PING && return
            if [[ $* == *--start* || $* == *--url* ]]; then
                [[ $* == *--url* ]] || kill_node "${!#}"
                command sentrio "$@"
                return
            fi
            end_servers
            if [[ $* == *--wait* ]]; then
                command sentrio "$@"
                return
            fi
            log=$(mktemp)
            command sentrio "$@" >"$log" 2>&1 &
            wait_for eval "grep 'Connect with' $log || ! kill -0 $!"
            cat "$log"
            kill -0 $!
            ;;
        node | sentinel | router | console)
            # It takes the place of the server that was started before. The router of `sentrio up`
            # has the port that a single server wants, so the reader has stopped that cluster.
            [[ -z $server ]] || { kill "$server" && wait "$server"; }
            [[ ! -e sentrio-cluster ]] || command sentrio down
            log=$(mktemp)
            command sentrio "$@" <&0 >"$log" 2>&1 &
            server=$!
            wait_for eval "grep -E 'Ready to accept|console is at' $log || ! kill -0 $!"
            case $* in
                *--replicaof*) wait_for grep 'sync: Finished' "$log" ;;
            esac
            kill -0 "$server" || { cat "$log" && return 1; }
            ;;
        cli) command sentrio "$@" ;;
        cluster)
            if [[ $* != *--follow* ]]; then
                printf 'y\ny\n' | command sentrio "$@"
                return
            fi
            # The archiver runs until it has stored something.
            log=$(mktemp)
            env sentrio "$@" >"$log" 2>&1 &
            wait_for eval "grep ^OK $log || ! kill -0 $!"
            cat "$log"
            kill $! && wait $!
            ;;
        *)
            printf 'y\ny\n' | command sentrio "$@"
            ;;
    esac
}

# Print as on a terminal, except into a pipe.
redis-cli() {
    if [[ -f /dev/stdout ]]; then
        FAKETTY=1 command redis-cli "$@"
    else
        command redis-cli "$@"
    fi
}

sudo() {
    if [[ $1 == -u ]]; then
        runuser -u "$2" -- "${@:3}"
    else
        "$@"
    fi
}

# Stand-ins. test_command_lines.py says why each is needed.

# Plays the compose file: its nodes are Redis servers on the same ports.
docker-compose() {
    local file service=${*: -1}
    for file in docker-compose.yml $(printf '%s\n' "$@" | grep '\.yml$'); do
        test -f "$file" || return
    done
    if [[ $1 == exec ]]; then
        service=$2
    fi
    if [[ $service == *-[0-9] ]] && ! grep -q "^  $service:" docker-compose.yml; then
        echo "docker-compose.yml has no service $service"
        return 1
    fi
    case "$*" in
        'up -d')
            end_servers
            name_hosts 127.0.0.1 node-1 node-2 node-3 node-4 node-5 node-6
            start_cluster 3 127.0.0.1:700{1,2,3,4,5,6}
            sentrio router --cluster 127.0.0.1:7001
            ;;
        "up -d node-"*) start_redis 127.0.0.1 "700${service#node-}" --cluster-enabled yes ;;
        "kill -s KILL node-"*) redis-cli -p "700${service#node-}" SHUTDOWN NOSAVE ;;
        exec*) "${@:3}" ;;
        ps) ;;
        *) return 2 ;;
    esac
}

pytest() {
    return 0
}

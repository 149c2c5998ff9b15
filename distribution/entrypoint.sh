#!/bin/sh
# The entry point of the container image; see docs/how-to/container.md. Before `tiercast server run`, it creates a
# system or joins the listed members if the volume has no server, and keeps an application's credentials current. Any
# other command just runs.
set -euf

directory=${TIERCAST_DIR:-/var/lib/tiercast}
name=${TIERCAST_NAME:-tiercast}
app=${TIERCAST_APP_DIR:-}
# An empty list is an error, and no reason to create a separate system.
is_member=${TIERCAST_MEMBERS+yes}${TIERCAST_MEMBERS_SECRET_FILE+yes}

# A read-only root has no usable /tmp, unless one is mounted.
[ -w "${TMPDIR:-/tmp}" ] || export TMPDIR=/dev/shm

# Kubernetes opens every file of a volume to the pod's `fsGroup` at each mount. A closed folder hides its content.
make_files_private() {
    place=$1
    shift
    find "$place" -mindepth 1 -maxdepth 1 "$@" -user "$(id -u)" ! -type l -perm -060 -exec chmod g-rwx {} +
}

# Only root can read what root has written, and only root can give a file away.
check_user() {
    user=$(id -u)
    [ "$user" != 0 ] || return 0
    marker=$directory/identity
    [ -x "$directory" ] || marker=$directory
    if [ -d "$marker" ] && [ "$(stat -c %u "$marker")" = 0 ]; then
        cat >&2 <<END
error: $marker belongs to root, but the container runs as user $user
  hint: run the container as root (--user 0), or run this command once as root, in a container with the same volumes:
        chown -R $user $directory${app:+ $app}
END
        exit 64
    fi
    owner=${TIERCAST_APP_USER:-$user}
    if [ -n "$app" ] && [ "${owner%%:*}" != "$user" ]; then
        echo "error: TIERCAST_APP_USER is $owner, but the container runs as user $user" >&2
        echo "  hint: run the application as user $user and unset the variable, or run this container as root" >&2
        exit 64
    fi
}

create_system() {
    # The data directory must be empty, so the contexts file moves there afterwards.
    contexts=$(mktemp -d)/contexts.yaml
    # shellcheck disable=SC2086 # several words
    TIERCAST_CONTEXT_FILE=$contexts \
        tiercast server init --name "$name" --address auto --etcd-port 2379 ${TIERCAST_INIT_OPTIONS:-}
    mv "$contexts" "$TIERCAST_CONTEXT_FILE"
    echo "moved the contexts file to $TIERCAST_CONTEXT_FILE" >&2
    if [ -n "$app" ]; then
        rm -f "$app/contexts.yaml"  # from an earlier system
    fi
}

form_cluster() {
    if [ -n "${TIERCAST_INIT_OPTIONS:-}" ]; then
        echo "error: TIERCAST_INIT_OPTIONS cannot be combined with TIERCAST_MEMBERS" >&2
        exit 64
    fi
    trap 'kill $!; exit 143' TERM INT  # a container's first process would ignore the signals
    tiercast store form &
    wait $!
    trap - TERM INT
}

# The contexts file appears last, so its presence means that the credentials are complete.
create_credentials() {
    new=$app/.new
    rm -rf "$new"
    tiercast admin list -o name | grep -qx app || tiercast admin add app --role operator --no-password || return
    scope=${TIERCAST_APP_SCOPE:-kv:/kv/:rw}
    if ! message=$(tiercast admin token create app --ttl 366d --scope "$scope" --certificate "$new" 2>&1 >/dev/null); then
        echo "$message" >&2
        return 1
    fi
    if [ -z "$is_member" ]; then
        TIERCAST_CONTEXT_FILE=$new/contexts.yaml tiercast context servers "https://$name:8443" || return
    fi
    for file in ca.pem key.pem cert.pem contexts.yaml; do
        chown "${TIERCAST_APP_USER:-$(id -u)}" "$new/$file" && mv -f "$new/$file" "$app/$file" || return
    done
    rm -rf "$new"
    echo "wrote the credentials of the account app to $app" >&2
}

keep_credentials() {
    until [ -S "$directory/run/store.sock" ]; do  # the coordinator opens this socket when it has started
        sleep 1
    done
    until [ -z "$is_member" ] || tiercast store ready >/dev/null; do
        sleep 2
    done
    pause_s=0
    while sleep "$pause_s"; do
        if [ -e "$app/contexts.yaml" ]; then
            tiercast admin token renew "$app" && pause_s=86400 && continue
        else
            create_credentials && pause_s=86400 && continue
        fi
        pause_s=$((pause_s < 30 ? pause_s + 1 : 60))
        echo "cannot provide the credentials in $app yet; trying again in $pause_s s" >&2
    done
}

if [ "${1:-} ${2:-} ${3:-}" = "tiercast server run" ] && [ $# -eq 3 ]; then
    check_user
    make_files_private "$directory" || true  # the server reports a missing directory itself
    if [ -n "$app" ]; then  # an application may read its certificate through a group
        make_files_private "$app" ! -name ca.pem ! -name cert.pem ! -name key.pem || true
    fi
    if [ -n "$is_member" ]; then
        form_cluster
    else
        rm -f "$directory/run/members.json"  # the secret of an earlier start admits nobody
        [ -d "$directory/identity" ] || create_system
    fi
    if [ -n "$app" ]; then
        keep_credentials &
    fi
    export TIERCAST_LOG_WORKERS=1
    set -- "$@" --stop-nodes  # also under `docker run --init`
fi
exec "$@"

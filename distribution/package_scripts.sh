# The functions that the scripts of the deb and the rpm call. The package owns only the archive. The installation
# belongs to the archive's installer and to `tiercast upgrade`.
#
# Invariants: no script changes the version of a server, and no script deletes anything in a server's directory.

prefix=/opt/tiercast
version=@VERSION@
archive=/usr/share/tiercast/tiercast-$version.tar.zst
units=/etc/systemd/system

# Print the names of the units that `tiercast server install` has written for this installation.
list_units() {
    for file in "$units"/*.service; do
        if grep -qs "^ExecStart=$prefix/bin/tiercast server run" "$file" && grep -q '^# Server: ' "$file"; then
            basename "$file" .service
        fi
    done
}

is_server_running() {
    [ -e $prefix/launcher.lock ] && ! flock --nonblock $prefix/launcher.lock true
}

has_server() {
    [ -d /var/lib/tiercast/identity ] || [ -n "$(list_units)" ] || is_server_running
}

has_systemd() {
    [ -d /run/systemd/system ]
}

read_current_version() {
    $prefix/bin/tiercast --version | cut -d ' ' -f 2
}

install_package() {
    if [ -e $prefix/installed ] && has_server; then
        current=$(read_current_version)
        if [ "$current" != "$version" ]; then
            echo "this server keeps running Tiercast ${current:-in its current version}; to move all servers to $version, run:"
            echo "  tiercast upgrade $archive"
        fi
        return
    fi
    # With this --dir, the installer leaves a server alone that was installed with pip.
    python3 -I $archive --dir $prefix
    for folder in "$prefix"/versions/[0-9]*; do
        if [ "$folder" != "$prefix/versions/$version" ] && ! grep -qsF "$folder/" /proc/[0-9]*/cmdline; then
            rm -rf "$folder"
        fi
    done
    if [ -e $prefix/removed ]; then
        resume_server
    fi
}

# The file `removed` has the version that ran before the removal, and then the units that were enabled.
resume_server() {
    previous=$(cut -d ' ' -f 1 $prefix/removed)
    enabled=$(cut -s -d ' ' -f 2- $prefix/removed)
    for unit in $enabled; do
        if [ "$previous" != "$version" ]; then
            echo "this server last ran Tiercast $previous, so it stays stopped; to start it with $version, run:"
            echo "  systemctl enable --now $unit"
        elif [ -e "$units/$unit.service" ]; then
            systemctl --quiet enable "$unit"
            ! has_systemd || systemctl start "$unit" || echo "warning: $unit has not started; see journalctl -u $unit" >&2
        fi
    done
    rm $prefix/removed
}

stop_server() {
    for unit in $(list_units); do
        directory=$(sed -n 's/^# Server: //p' "$units/$unit.service")
        [ ! -d "$directory/identity" ] || $prefix/bin/tiercast server stop --dir "$directory"
        ! has_systemd || systemctl stop "$unit"
    done
    if is_server_running && [ -d /var/lib/tiercast/identity ]; then
        $prefix/bin/tiercast server stop --dir /var/lib/tiercast
    fi
    if ! flock --wait 10 $prefix/launcher.lock true; then
        echo "error: a server still runs from $prefix; stop it with: tiercast server stop --dir DIRECTORY" >&2
        exit 1
    fi
}

remove_package() {
    [ -e $prefix/installed ] || return 0
    stop_server
    state=$(read_current_version)
    for unit in $(list_units); do
        if systemctl --quiet is-enabled "$unit"; then
            state="$state $unit"
        fi
        systemctl --quiet disable "$unit"
        ! has_systemd || systemctl stop "$unit-programs" || true
    done
    echo "${state:-unknown}" >$prefix/removed
    if [ "$(readlink /usr/local/bin/tiercast)" = $prefix/bin/tiercast ]; then
        rm /usr/local/bin/tiercast
    fi
    for name in installed state.json bin/tiercast lib/tiercast versions install.lock launcher.lock; do
        rm -rf "${prefix:?}/$name"
    done
    has_server || rm $prefix/removed
    remove_empty_folders
}

purge_package() {
    [ ! -e $prefix/installed ] || return 0  # somebody has installed an archive since the removal
    for unit in $(list_units); do
        echo "kept the server's identity and data in $(sed -n 's/^# Server: //p' "$units/$unit.service")"
        rm -f "$units/$unit.service" "$units/$unit-programs.service"
    done
    ! has_systemd || systemctl daemon-reload
    rm -f $prefix/removed
    remove_empty_folders
}

remove_empty_folders() {
    rmdir $prefix/bin $prefix/lib "$prefix"/site-packages* $prefix 2>/dev/null || true
}

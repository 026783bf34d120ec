# Makes images from programs of the host and their libraries, so that no registry is needed.

archive_of() {
    echo "$DIR/images/${1//[:\/]/-}.tar"
}

# load_image NAME:TAG PROGRAM...
load_image() {
    local node
    make_image "$@"
    for node in $(nodes); do
        "$CLUSTER" node-exec "$node" ctr -n k8s.io images import "$(archive_of "$1")" > /dev/null
    done
}

# make_image NAME:TAG PROGRAM...: writes an archive in the format of `docker save`.
make_image() {
    local directory program digest
    directory=$(mktemp -d -p "$DIR")
    mkdir -p "$directory"/files/{bin,etc,tmp}
    echo "hosts: files dns" > "$directory/files/etc/nsswitch.conf"
    for program in "${@:2}"; do
        copy_program "$program" "$directory/files"
    done
    # With a fixed time and order the same programs give the same layer, which a node stores once.
    tar -C "$directory/files" --mode=a+rX --mtime=@0 --sort=name -cf "$directory/layer.tar" .
    digest=$(sha256sum < "$directory/layer.tar" | cut -c-64)
    cat > "$directory/config.json" << END
{"os": "linux", "architecture": "$(dpkg --print-architecture)",
 "config": {"Env": ["PATH=/bin"], "Cmd": ["${2##*/}"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$digest"]}}
END
    cat > "$directory/manifest.json" << END
[{"Config": "config.json", "RepoTags": ["$1"], "Layers": ["layer.tar"]}]
END
    tar -C "$directory" -cf "$(archive_of "$1")" manifest.json config.json layer.tar
    rm -r "$directory"
}

# copy_program PROGRAM DIR
copy_program() {
    local path library
    path=$(type -P "$1") || fail "there is no program $1"
    cp -L "$path" "$2/bin/"
    # The shell adds the loader, which ldd omits for some Go programs.
    for library in $(ldd "$path" /bin/sh 2> /dev/null | grep -oP '\s\K/\S+'); do
        cp -Lu --parents "$library" "$2"
    done
}

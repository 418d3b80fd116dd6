# shellcheck shell=bash
# Distributes OCI archives to every node, because the testbed has no registry.

# Stores a copy of an archive under its image reference, along with the image digest. The digest detects changes,
# because archives of the same image can differ in their timestamps.
image_store() { # ARCHIVE
    local archive=$1 reference digest file
    read -r reference digest < <(tar -xOf "$archive" index.json 2>/dev/null | jq -r '.manifests[0] |
        .annotations["org.opencontainers.image.ref.name"] + " " + .digest' 2>/dev/null) || true
    [[ $reference == */*:* ]] ||
        fail "$archive is not an OCI archive with a full image name such as pliantdb.invalid/pliant-node:dev" \
            "(buildah push IMAGE oci-archive:FILE:IMAGE creates one); the name found is '$reference'"
    file=$STATE/images/${reference//[^A-Za-z0-9._-]/_}.tar
    [[ "$(cat "$file.digest" 2>/dev/null)" != "$digest" ]] || return 0
    mkdir -p "$STATE/images"
    cp "$archive" "$file.new"
    mv "$file.new" "$file"
    echo "$digest" | write_file "$file.digest"
}

images_import() { # N
    on_machine "node$1" bash "$HERE/lib/import-images.sh" "$STATE/images" "$STATE/node$1/disk/imported"
}

testbed_load() { # ARCHIVE...
    (($#)) || fail "load: specify one or more OCI archives"
    need_root load
    need_testbed
    lock_testbed
    local archive n
    for archive in "$@"; do
        [[ -f $archive ]] || fail "no such file: $archive"
        image_store "$archive"
    done
    for ((n = 1; n <= NODES; n++)); do
        machine_alive "node$n" || continue # a stopped node imports them at boot
        log "importing into node$n"
        images_import "$n" || fail "node$n could not import the images (see above)"
    done
}

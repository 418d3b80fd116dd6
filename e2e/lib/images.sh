# shellcheck shell=bash
# Builds the images of the operator and the node, tagged by the content of the binary.

# An archive contains its full image name, so the cache is per registry.
IMAGES_DIR=$CACHE/images/pliantdb.invalid

# Copies of the binaries: a build in another clone must not replace one between tagging and packing.
PROGRAMS_DIR=$CACHE/programs

# The subdirectory of the target directory that images are built from: debug or release.
IMAGE_PROFILE=debug

# Builds the operator, the node and the kubectl plugin.
build_programs() {
    log "building the operator, the node and the kubectl plugin ($IMAGE_PROFILE)"
    if [[ $IMAGE_PROFILE == release ]]; then
        build_release_node
        build_release_operator
    else
        build_dev --bin pliant-operator --bin pliant-node --bin kubectl-pliant
    fi
    mkdir -p "$PLUGINS"
    strip -o "$PLUGINS/kubectl-pliant.part" "$CARGO_TARGET_DIR/$IMAGE_PROFILE/kubectl-pliant"
    mv "$PLUGINS/kubectl-pliant.part" "$PLUGINS/kubectl-pliant"
}

# stage_binary PROGRAM BINARY: keeps a stripped copy and prints its path. The path ends in the tag, which is the version
# and a hash of the binary, so that a changed binary never reuses a stale image.
stage_binary() {
    local copy hash
    mkdir -p "$PROGRAMS_DIR"
    copy=$(mktemp "$PROGRAMS_DIR/.copy.XXXXXX")
    strip -o "$copy" "$2"
    chmod 0755 "$copy"
    hash=$(sha256sum "$copy")
    mv "$copy" "$PROGRAMS_DIR/$1-$(pliant_version)-${hash:0:12}"
    find "$PROGRAMS_DIR" -maxdepth 1 -type f -mtime +7 -delete
    echo "$PROGRAMS_DIR/$1-$(pliant_version)-${hash:0:12}"
}

# build_image PROGRAM [BINARY]: packs the binary, by default the one just built, unless its archive exists. Sets
# IMAGE_TAG[PROGRAM] and IMAGE_ARCHIVE[PROGRAM].
declare -A IMAGE_TAG IMAGE_ARCHIVE
build_image() {
    local program=$1 binary tag archive
    binary=$(stage_binary "$program" "${2:-$CARGO_TARGET_DIR/$IMAGE_PROFILE/$program}")
    tag=${binary##*/"$program"-}
    archive=$IMAGES_DIR/$program-$tag.tar
    if [[ ! -s $archive ]]; then
        log "building the image $program:$tag"
        mkdir -p "$IMAGES_DIR"
        find "$IMAGES_DIR" -maxdepth 1 -name "$program-*.tar" -mtime +7 -delete
        "$ROOT/e2e/images/build" "$program" "$binary" "$tag" "$archive" >&2
    fi
    # For e2e/bench footprint, which measures only release builds.
    [[ $IMAGE_PROFILE != release ]] || touch "$archive.release"
    IMAGE_TAG[$program]=$tag
    IMAGE_ARCHIVE[$program]=$archive
}

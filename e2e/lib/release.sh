# shellcheck shell=bash
# The names of a release's artefacts.

VERSION=$(pliant_version)
REPOSITORY=$(sed -n 's/^repository = "\(.*\)"/\1/p' "$ROOT/Cargo.toml")
ARCHITECTURE=$(dpkg --print-architecture)
DEFAULT_RELEASE_DIR=$ROOT/target/release-$VERSION
IMAGES=(pliant-operator pliant-node)
CHART=pliant-operator-$VERSION.tgz

artefact() { echo "$1-$VERSION-linux-$ARCHITECTURE.$2"; } # PROGRAM EXTENSION

# image_reference ARCHIVE: prints the name and tag that an OCI archive was built for.
image_reference() {
    tar --extract --to-stdout --file "$1" index.json | jq -r '.manifests[0].annotations["org.opencontainers.image.ref.name"]'
}

# package_crates OPTION...: runs cargo package on the crates that may be published.
package_crates() {
    local packages
    mapfile -t packages < <(run_cargo metadata --no-deps --format-version 1 |
        jq -r '.packages[] | select(.publish == null) | "--package=\(.name)"')
    run_cargo package --quiet --locked --allow-dirty "${packages[@]}" "$@"
}

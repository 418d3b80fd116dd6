#!/usr/bin/env bash
# Runs on a node: imports the image archives that its containerd does not have yet.
#   import-images.sh ARCHIVES MARKERS
# ARCHIVES contains NAME.tar and NAME.tar.digest. MARKERS, on the node's disk, records the digest of each imported
# archive.
set -euo pipefail
archives=$1 markers=$2
mkdir -p "$markers"
exec 9>"$markers/.lock"
flock 9
for _ in {1..150}; do
    ctr version >/dev/null 2>&1 9>&- && break
    sleep 0.2
done
for archive in "$archives"/*.tar; do
    [[ -f $archive ]] || continue
    marker=$markers/$(basename "$archive").digest
    cmp -s "$archive.digest" "$marker" && continue
    ctr --namespace k8s.io images import "$archive" >/dev/null 9>&-
    cp "$archive.digest" "$marker"
done

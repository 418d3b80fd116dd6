# shellcheck shell=bash
# `e2e/up --demo`: reshards the sample shop while a client writes. It uses plain kubectl, because --context may build no plugin.

run_demo() {
    if is_resharded; then
        log "the demo has already sharded the shop: to watch it again, run e2e/down first"
        return
    fi
    load_shop
    log "starting a client that writes orders"
    touch "$WORK"/{writing,acknowledged,failed}
    write_orders &
    WRITER=$!

    log "switching to quorum mode"
    patch_spec '{"mode": "Quorum"}'
    await_status mode.current Quorum
    declare_window
    log "scaling out to five nodes"
    patch_spec '{"nodes": 5}'
    await_status readyNodes 5
    # Left alone, the planner may keep one shard, because an order that names its customer costs more on two.
    log "asking for at least two shards"
    kubectl_ patch pliantdatabase shop --type merge -p '{"spec": {"shards": 2}}' >/dev/null
    follow_resharding

    rm "$WORK/writing"
    wait "$WRITER"
    WRITER=''
    log "the shards are now (database, slots, leader, replicas):"
    list_shards | cut -f1-4
    verify_orders
}

is_resharded() {
    local shards
    shards=$(kubectl_ get pliantdatabase --selector pliantdb.dev/demo -o 'jsonpath={.items[*].status.shards}')
    ((shards > 1))
}

list_shards() { kubectl_ exec quickstart-0 -- pliant-node cluster shards; }

patch_spec() { kubectl_ patch pliantcluster quickstart --type merge -p "{\"spec\": $1}" >/dev/null; }

await_status() { # FIELD VALUE
    kubectl_ wait pliantcluster/quickstart --timeout 5m --for "jsonpath={.status.$1}=$2" >/dev/null ||
        fail "status.$1 is not $2 after 5 minutes: run $KUBECTL_HINT describe pliantcluster quickstart"
}

import_csv() { # COLLECTION
    kubectl_ exec -i quickstart-0 -- pliant-node import "$1" --database shop --format csv --id-column id \
        --on-conflict overwrite --from - >/dev/null
}

load_shop() {
    local collection foreign
    foreign=$(kubectl_ get pliantdatabase --field-selector metadata.name=shop --selector '!pliantdb.dev/demo' -o name)
    [[ -z $foreign ]] || fail "the demo would overwrite your PliantDatabase shop: use another namespace"
    log "loading the sample shop and 16 MB of generated invoices"
    kubectl_ apply -f - >/dev/null <<END
apiVersion: pliantdb.dev/v1alpha1
kind: PliantDatabase
metadata: {name: shop, labels: {pliantdb.dev/demo: "true"}}
spec:
  cluster: quickstart
  schema:
$(sed 's/^/    /' "$ROOT/examples/shop/schema.yaml")
END
    kubectl_ wait pliantdatabase/shop --for condition=SchemaReady --timeout 2m >/dev/null ||
        fail "the shop's schema is not ready after 2 minutes: run $KUBECTL_HINT describe pliantdatabase shop"
    for collection in customers products orders lines; do import_csv "$collection" <"$ROOT/examples/shop/$collection.csv"; done
    # The sample alone is too small to split.
    awk 'BEGIN { print "id,text"; for (i = 1; i <= 8000; i++) printf "%d,%02000d\n", i, i }' | import_csv invoices
}

# Does not retry, so that the summary counts every failed request.
write_orders() {
    local n=0 id result response
    while [[ -e $WORK/writing ]]; do
        id=demo-$$-$((++n)) result=acknowledged
        if ! response=$(put "shop/orders/$id" '{"customer": "alder", "placed": "2026-03-01T00:00:00Z"}'); then
            log "could not write the order $id: $response"
            result=failed
        fi
        echo "$id" >>"$WORK/$result"
        sleep 0.2
    done
}

count_writes() { awk 'END { print NR }' "$WORK/$1"; } # acknowledged|failed

declare_window() {
    local start=$(($(date +%s) + 90))
    local minute=$((start / 60 % 60)) hour=$((start / 3600 % 24))
    log "declaring a maintenance window that opens at $(printf %02d:%02d "$hour" "$minute") UTC"
    # The small limits make 16 MB enough to watch.
    patch_spec '{"rebalance": {"shardSize": "32Mi", "bandwidth": "1Mi"},
        "maintenance": {"windows": [{"name": "demo", "start": "'"$minute $hour"' * * *", "duration": "1h"}]}}'
}

follow_resharding() {
    local deadline=$((SECONDS + 600)) shards status state plan progress
    log "following the resharding, which starts when the window opens"
    while ((SECONDS < deadline)); do
        # The PliantDatabase's status can be a minute behind.
        shards=$(list_shards | grep -c $'^shop\t') || true
        status=$(kubectl_ get pliantcluster quickstart -o 'jsonpath={.status.rebalance.state} {.status.rebalance.plan}')
        read -r state plan <<<"$status"
        # The state is also Balanced before the planner has seen the new nodes.
        if [[ $state == Balanced ]] && ((shards > 1)); then return; fi
        progress=''
        [[ -z $plan ]] ||
            progress=$(kubectl_ get pliantrebalance "$plan" --ignore-not-found -o 'jsonpath={.status.phase} {.status.progress}')
        log "plan: ${progress:-none}; shards: $shards; orders written: $(count_writes acknowledged)"
        sleep 5
    done
    fail "the resharding did not finish in 10 minutes: run $KUBECTL_HINT describe pliantcluster quickstart"
}

verify_orders() {
    local id
    [[ -s $WORK/acknowledged ]] || fail "the client could not write any order: see the messages above"
    while read -r id; do
        call "shop/orders/$id" >/dev/null || fail "could not read the acknowledged order $id"
    done <"$WORK/acknowledged"
    log "read back all $(count_writes acknowledged) acknowledged orders; $(count_writes failed) writes failed"
}

# Needs the testbed's class `sized`, whose volumes have real sizes.
run_sizing_demo() {
    local deadline=$((SECONDS + 900)) batch status
    log "creating the cluster 'growing' on three volumes of 320Mi, with limits of 640Mi and six nodes"
    kubectl_ apply -f - >/dev/null <<END
apiVersion: pliantdb.dev/v1alpha1
kind: PliantCluster
metadata: {name: growing}
spec:
  nodes: 3
  storage: {size: 320Mi, maxSize: 640Mi, storageClassName: sized, retention: Delete}
  autoscaling: {maxNodes: 6}
  rebalance: {shardSize: 64Mi}
  maintenance: {windows: [{name: demo, start: "*/2 * * * *", duration: 1m}]}
END
    wait_ready growing 300
    log "importing more than these volumes hold"
    for batch in {1..30}; do
        head -c 9M /dev/urandom | base64 --wrap 65536 | awk -v batch="$batch" 'BEGIN { print "id,text" } { print batch "-" NR "," $0 }' |
            kubectl_ exec -i growing-0 -- pliant-node import blobs --format csv --id-column id --on-conflict overwrite --from - >/dev/null
        log_size
        sleep 3
    done
    until status=$(kubectl_ get pliantcluster growing -o 'jsonpath={.status.readyNodes} {.status.rebalance.state}') &&
        [[ $status == '6 Balanced' ]] && kubectl_ exec growing-0 -- pliant-node cluster shards | grep '^default' | grep -q growing-5; do
        ((SECONDS < deadline)) || fail "the cluster did not grow in 15 minutes: run $KUBECTL_HINT pliant capacity growing"
        log_size
        sleep 5
    done
    kubectl_ pliant capacity growing
    kubectl_ delete pliantcluster growing >/dev/null
}

log_size() {
    log "$(kubectl_ get pliantcluster growing -o 'jsonpath={.status.capacity.nodes} nodes; volumes of {.status.capacity.volumeSize}; the fullest is at {.status.capacity.diskPercent}%')"
}

#!/usr/bin/env bash
# Replaces the outdated pods of the nodes' StatefulSet. It keeps no state, and may end at any time.
#
#   updater run     replaces pods, and logs what it waits for
#   updater check   succeeds if all pods are up to date and available
#   updater wait    returns once they are
#   updater prepare removes the field of the StatefulSet that the strategy OnDelete forbids
#
# The environment has NODES, the name of the StatefulSet, and PDS, the PDs' HTTP addresses.
# It uses only programs that the images of earlier releases have too: no kubectl, curl or jq.
set -uo pipefail
ACCOUNT=/var/run/secrets/kubernetes.io/serviceaccount
POLL_SECONDS=3
REQUEST_SECONDS=10
namespace=$(<"$ACCOUNT/namespace")
pods=/api/v1/namespaces/$namespace/pods
statefulset=/apis/apps/v1/namespaces/$namespace/statefulsets/$NODES

# api METHOD PATH [BODY]: prints the reply of Kubernetes, and fails unless its status is 2xx.
api() {
    local host=$KUBERNETES_SERVICE_HOST verify=-verify_hostname body=${3:-} type=json reply
    [[ $1 == PATCH ]] && type=merge-patch+json
    [[ $host == *:* || $host != *[a-z]* ]] && verify=-verify_ip
    [[ $host == *:* ]] && host=[$host]
    # HTTP/1.0 has no chunks. The token is read each time, because the kubelet renews it.
    reply=$(
        printf '%s\r\n' "$1 $2?pretty=true HTTP/1.0" "Host: $host" \
            "Authorization: Bearer $(<"$ACCOUNT/token")" "Content-Type: application/$type" \
            "Content-Length: ${#body}" "" "$body" |
            timeout "$REQUEST_SECONDS" openssl s_client -quiet -verify_quiet -verify_return_error \
                -CAfile "$ACCOUNT/ca.crt" "$verify" "$KUBERNETES_SERVICE_HOST" \
                -connect "$host:$KUBERNETES_SERVICE_PORT" 2>&1
    )
    # Notices of openssl may come first. Only a whole reply has a line that starts with `}`.
    if [[ ${reply#*HTTP/} != 1.?\ 2*$'\n}'* ]]; then
        echo "$1 $2 failed: ${reply#*$'\r\n\r\n'}" >&2
        return 1
    fi
    echo "$reply"
}

# field REPLY SECTION KEY: prints a string or number of metadata, spec or status.
field() {
    sed -nE "/^  \"$2\": \{/,/^  \}/ s/^    \"$3\": \"?([^\",]*)\"?,?$/\1/p" <<<"$1"
}

# entry POD LIST TEXT: prints the object with TEXT from a list in the pod's status, without spaces.
entry() {
    sed -n "/^    \"$2\": \[/,/^    \]/ { s/^      }.*/\t/; p }" <<<"$1" |
        tr -d ' \n' | tr '\t' '\n' | grep -F "$3"
}

# Sets replicas, revision, updated, and is_whole: whether exactly the wanted pods are available.
read_set() {
    local set
    set=$(api GET "$statefulset") || return
    [[ $(field "$set" metadata generation) == "$(field "$set" status observedGeneration)" ]] || return
    replicas=$(field "$set" spec replicas)
    revision=$(field "$set" status updateRevision)
    updated=$(field "$set" status updatedReplicas)
    is_whole=false
    [[ $(field "$set" status replicas) == "$replicas" &&
        $(field "$set" status availableReplicas) == "$replicas" ]] && is_whole=true
    [[ $revision && $replicas ]]
}

check() {
    read_set && $is_whole && ((updated == replicas))
}

ok_to_stop() {
    local addresses
    read -ra addresses <<<"$PDS"
    flotilla member ok-to-stop "$1" --role node "${addresses[@]/#/--pd=}"
}

# Replaces at most one pod. Broken ones go first, because the update may be what repairs them.
step() {
    local ordinal name pod uid next='' unready=() is_stopping=false
    local -A unchanged
    read_set || return
    if ((updated == replicas)); then
        echo "all nodes have the revision $revision"
        return
    fi
    for ((ordinal = 0; ordinal < replicas; ordinal++)); do
        name=$NODES-$ordinal
        if ! pod=$(api GET "$pods/$name") || [[ $(field "$pod" metadata deletionTimestamp) ]]; then
            is_stopping=true
            continue
        fi
        [[ $pod == *"\"controller-revision-hash\": \"$revision\""* ]] && continue
        # Kubernetes refuses to remove a pod that has changed since it was judged.
        unchanged[$name]=$(printf '{"preconditions": {"resourceVersion": "%s"}}' \
            "$(field "$pod" metadata resourceVersion)")
        if [[ $(field "$pod" status phase) == Pending ||
            $(entry "$pod" containerStatuses '"name":"node"') =~ \"state\":\{\"(waiting|terminated) ]]; then
            api DELETE "$pods/$name" "${unchanged[$name]}" >/dev/null &&
                echo "replacing $name, which does not run"
            return
        elif [[ $(entry "$pod" conditions '"type":"Ready"') == *'"status":"True"'* ]]; then
            next=$name
            uid=$(field "$pod" metadata uid)
        else
            unready+=("$name")
        fi
    done
    if $is_stopping; then
        echo "waiting for a pod of $NODES that is terminating or missing"
        return
    fi
    for name in "${unready[@]}"; do
        ok_to_stop "$name" || continue
        api DELETE "$pods/$name" "${unchanged[$name]}" >/dev/null &&
            echo "replacing $name, which is not ready"
        return
    done
    if ! $is_whole; then
        echo "waiting until all pods of $NODES are available"
    elif [[ $next ]] && ok_to_stop "$next"; then
        # ok-to-stop is no lock, but the disruption budget is: of this eviction and a concurrent
        # one, as by `kubectl drain`, only one succeeds.
        api POST "$pods/$next/eviction" "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\",
            \"metadata\": {\"name\": \"$next\"},
            \"deleteOptions\": {\"preconditions\": {\"uid\": \"$uid\"}}}" >/dev/null &&
            echo "replacing $next"
    fi
}

case ${1:-} in
    prepare)
        # Before a rollback to another volume size, the operator deletes the StatefulSet.
        patch='{"spec": {"updateStrategy": {"rollingUpdate": null}}}'
        error=$(api PATCH "$statefulset" "$patch" 2>&1 >/dev/null) ||
            [[ $error == *'"reason": "NotFound"'* ]] || { echo "$error" >&2; exit 1; }
        ;;
    check) check ;;
    wait) until check; do sleep "$POLL_SECONDS"; done ;;
    run)
        trap exit TERM
        previous=
        while true; do
            outcome=$(step 2>&1)
            [[ $outcome && $outcome != "$previous" ]] && echo "$outcome"
            previous=$outcome
            sleep "$POLL_SECONDS"
        done
        ;;
    *)
        echo "usage: updater run|check|wait|prepare" >&2
        exit 2
        ;;
esac

#!/bin/bash
# Where each tier spends its CPU time while revisions of 1 KiB go to 1,000 servers. As root, with perf, on a quiet machine.
#   bench/results/profile.sh .venv/bin/tiercast          the program may be of any version
#   bench/results/profile.sh .venv/bin/tiercast --tls    further options go to `bench propagation`
# The samples include what happens between two revisions: heartbeats, and MIC's commit of the result.
set -euo pipefail
program=${1:?which program, as in: $0 .venv/bin/tiercast}
shift
command -v perf > /dev/null || { echo "perf is missing; on Debian: apt-get install linux-perf" >&2; exit 1; }
work=$(mktemp -d)
PYTHONSAFEPATH=1 "$program" bench propagation --document-size 1KiB --revisions 90 --rounds 1 --dir "$work" "$@" > "$work/table" 2> "$work/log" &
bench=$!
trap 'kill "$bench" 2> /dev/null || true; wait; rm -rf "$work"' EXIT

ledger() { cat "$work"/*/*/ic0/newest 2> /dev/null | cksum || true; }
seen=$(ledger) changes=0
while [ $changes -lt 4 ]; do  # by then all agents are linked, and revisions flow
  kill -0 "$bench" 2> /dev/null || { cat "$work/log" >&2; exit 1; }
  sleep 0.2
  now=$(ledger)
  [ "$now" = "$seen" ] || changes=$((changes + 1)) seen=$now
done
declare -A pids
for tier in mic ic agents; do
  pids[$tier]=$(pgrep --parent "$bench" --delimiter , --full "[._]$tier ")
done
perf record --quiet --event cpu-clock --freq 999 --output "$work/samples" \
  --pid "${pids[mic]},${pids[ic]},${pids[agents]}" -- sleep 8
wait "$bench" || { cat "$work/log" >&2; exit 1; }

head -3 "$work/table"
for tier in mic ic agents; do
  perf script --input "$work/samples" --pid "${pids[$tier]}" --fields ip,dso | awk -v tier="$tier" '
    { part = /kernel/ ? "kernel" : /uvloop/ ? "uvloop" : /msgspec/ ? "msgspec" : /libssl|libcrypto|_ssl/ ? "OpenSSL" \
        : /cryptography/ ? "signatures" : /python[0-9.]*(so[0-9.]*)?\)$/ ? "interpreter" : "other"
      count[part]++ }
    END { printf "%-7s", tier
          parts = split("interpreter kernel uvloop msgspec OpenSSL signatures other", names)
          for (n = 1; n <= parts; n++) printf "  %s %2.0f %%", names[n], 100 * count[names[n]] / NR
          print "" }'
done

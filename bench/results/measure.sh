#!/bin/bash
# Adds one run of each named section to a folder of results, unattended. Run it on a machine that has nothing else to do.
# Each section keeps its last three runs, and the pages give their median and range.
#   bench/results/measure.sh two-cores               all sections
#   bench/results/measure.sh two-cores readme        the figures of README.md
#   bench/results/measure.sh two-cores headline      the figures of README.md and docs/bench.md
#   bench/results/measure.sh two-cores lines lines   two runs of this section; the other files stay
#   bench/results/measure.sh two-cores pages         measures nothing, and only renders the saved results again
#   bench/results/measure.sh /tmp/try quick [...]    the same at tiny sizes, to test the script
#   MINUTES=90 bench/results/measure.sh ...          for a slower machine; sections that would end later are skipped
#   PROGRAM=/opt/tiercast/bin/tiercast bench/results/measure.sh ...   measures another installation than the checkout's archive
#   BASELINE=/tmp/venv/bin/tiercast bench/results/measure.sh ...      the installation that kv-baseline compares with
# A section that fails leaves a log and keeps its previous runs. The other sections still run.
set -u -o pipefail
folder=${1:?specify a folder, as in: $0 two-cores}
shift
cd "$(dirname "$0")/../.."
case $folder in /*) into=$folder ;; *) into=bench/results/$folder ;; esac
[ -x .venv/bin/python ] || { echo ".venv does not exist; \`make test\` or \`make demo\` creates it" >&2; exit 1; }
program=${PROGRAM:-$(.venv/bin/python -m tests.support.installation)} || exit 1
[ -x "$program" ] || { echo "$program does not exist" >&2; exit 1; }
bench=("$program" bench)
last=$((${MINUTES:-60} * 60 - 10))  # the limit for the whole run, in seconds
failed=0

if [ "${1:-}" = quick ]; then
  shift
  tree="--servers 40 --sites 4" small=4KiB middle=8KiB large=16KiB revisions="2 2 2 2 2" many=80
  growth="--servers 10,20,40 --sites 1,2,4 --document-sizes 1KiB,4KiB,16KiB --at-servers 20 --at-sites 2 --revisions 1"
  herd="--servers 40 --rounds 1" idle="--servers 40 --sites 4 --seconds 2" documents="--servers 20,40 --rounds 1"
  convergence="--revisions 1" kv="--seconds 0.2 --failovers 0" store="--rounds 1 --seconds 0.1"
  kv_python="--seconds 0.2 --members 1" kv_keys=1000 kv_memory=1 outbox="--entries 200"
  staged="10 --changes 1" puts="--changes 1" waits=short folders=4
  value_sites=100 kv_large=100 kv_import=100 programs=4 renders=2 starts=1 watchers="--events 50 --watchers 50 --changes 2" applications="--changes 1 --branches 2"
  chain="--sites 3 --sites 5 --changes 1" branches="--branches 2 --changes 1 --idle-seconds 1"
  lines="--servers 4 --sites 2 --only change --revisions 1 --line 80ms,256kbit" lines_large=$lines
else
  tree="--servers 1000 --sites 10" small=1KiB middle=64KiB large=1MiB revisions="30 10 3 8 20" many=10000
  growth="--revisions 8"
  herd="--servers 1000 --rounds 2" idle="--servers 1000 --sites 10 --seconds 15" documents="--rounds 2"
  convergence="--revisions 10" kv="--seconds 7 --failovers 3" store="--rounds 1 --seconds 1"
  kv_python="--seconds 2" kv_keys=300000 kv_memory=100 outbox="--entries 10000"
  staged="1000 --changes 5" puts="--changes 100" waits=default folders=2000
  value_sites=1000 kv_large=100000 kv_import=20000 programs=1000 renders=100 starts=40 watchers= applications="--changes 8"
  chain="--changes 5" branches="--branches 100 --changes 7 --uplink 20Mbit"
  lines="--servers 100 --sites 10 --revisions 9 --only change --only reconnect"
  lines+=" --line 80ms --line 80ms,256kbit --line 600ms,256kbit --line 600ms,256kbit,1%"
  lines_large="--servers 1000 --sites 10 --only change --line 80ms --line 80ms,256kbit --line 600ms,256kbit"
fi
read -r of_small of_middle of_large of_ours of_full <<< "$revisions"

sections=()
declare -A arguments
section() {  # NAME ARGUMENTS...: `tiercast bench ARGUMENTS` produces NAME.jsonl
  sections+=("$1"); arguments[$1]=${*:2}
}
section full-1KiB         propagation $tree --document-size $small --revisions $of_full --mode full --tls --peers etcd,nats --rounds 1
section lines             lines $lines --peers etcd,nats-leaf
section kv-python         kv --python $kv_python
section branches          chain $branches
section kv-settings       kv --settings $programs
section kv-waits          kv --waits $waits
readme=("${sections[@]}")
section kv                kv $kv --system etcd-api --system etcd --events 1 --watchers 0
section kv-restart        kv --restart $kv_keys
section kv-large          kv --large $kv_large
section kv-import         kv --import $kv_import
section kv-render         kv --render --changes $renders
section startup           startup "$program" --runs $starts
section chain             chain $chain
section footprint         footprint
section lines-idle        lines --only idle --line 80ms
section outbox-send       outbox --part send --branches 1 --system tiercast --system nats $outbox
section applications      applications $applications
section kv-settings-idle  kv --idle-settings $((5 * programs))
section kv-site-values    kv --site-values $value_sites
section kv-staged         kv --staged $staged
section kv-folders        kv --folders $folders
headline=("${sections[@]}")
section product-1KiB      propagation $tree --document-size $small --revisions $of_small --peers all --also-tls --rounds 2
section propagation-1KiB  propagation $tree --document-size $small --revisions $of_small --mode lean --peers tree-python --also-tls --rounds 2
section kv-memory         kv --memory $kv_memory
section kv-baseline       kv --baseline "${BASELINE:-}" $puts
section kv-https          kv $kv --system https $watchers
section propagation-64KiB propagation $tree --document-size $middle --change both --revisions $of_middle --mode lean --peers all --also-tls
section propagation-1MiB  propagation $tree --document-size $large --change both --revisions $of_large --mode lean --peers all \
  --also-tls --rounds 1
section product-64KiB     propagation $tree --document-size $middle --change both --revisions $of_large --peers tree-python --rounds 1
section full-64KiB        propagation $tree --document-size $middle --change both --revisions 4 --mode full --tls --rounds 1
section growth      growth $growth
section herd        herd $herd --loop both
section idle        idle $idle
section lines-1000  lines $lines_large
section documents   documents $documents
section convergence convergence $convergence
section store       store $store
section propagation-10000 propagation --servers $many --sites 10 --document-size $small --revisions $of_ours --mode lean \
  --peers tree-c,tree-python,etcd --also-tls --rounds 1

wanted=()
[ $# -gt 0 ] || wanted=("${sections[@]}")
for name in "$@"; do
  if [ "$name" = headline ]; then
    wanted+=("${headline[@]}")
  elif [ "$name" = readme ]; then
    wanted+=("${readme[@]}")
  elif [ -n "${arguments[$name]:-}" ]; then
    wanted+=("$name")
  elif [ "$name" != pages ]; then
    echo "unknown section $name; choose from: readme headline pages ${sections[*]}" >&2; exit 64
  fi
done
mkdir -p "$into" || exit 1

for name in "${wanted[@]}"; do
  began=$SECONDS room=$((last - SECONDS)) longest=360
  case $name in branches|lines|kv|kv-*) longest=1800 ;; esac
  rm -f "$into/$name.log" "$into/$name.partial"
  if [ "$name" = kv-baseline ] && [ -z "${BASELINE:-}" ]; then
    echo "== $name: not measured, because BASELINE is not set"; continue
  fi
  if [ $room -lt 45 ]; then
    echo "== $name: skipped after $SECONDS s"; failed=$((failed + 1)); continue
  fi
  echo "== $name: bench ${arguments[$name]}"
  if timeout $((room < longest ? room : longest)) "${bench[@]}" ${arguments[$name]} -o json \
    > "$into/$name.partial" 2> "$into/$name.log" < /dev/null &&
    added=$(.venv/bin/python -m bench.runs "$into/$name.jsonl" "$into/$name.partial" 2>> "$into/$name.log"); then
    rm -f "$into/$name.log" "$into/$name.partial"
    echo "   $((SECONDS - began)) s; $added"
  else
    echo "   failed with $? after $((SECONDS - began)) s: see $into/$name.log"; failed=$((failed + 1))
  fi
done

saved=()
for name in "${sections[@]}"; do
  if [ -e "$into/$name.jsonl" ]; then
    saved+=("$into/$name.jsonl")
  elif grep -qsE '"(convergence_ms|figure)"' "$into/$name.partial"; then
    saved+=("$into/$name.partial")  # marked as partial wherever it is shown
  fi
done
"${bench[@]}" report "${saved[@]}" --markdown "$into/README.md" > /dev/null || failed=$((failed + 1))
if [ "$folder" = two-cores ]; then  # the machine that the manual describes
  .venv/bin/python -m bench.headline "$into" README.md docs/bench.md docs/how-to/etcd-store.md bench/README.md || failed=$((failed + 1))
fi
echo "finished after $SECONDS s; $failed steps were skipped or failed; see $into/README.md"
exit $((failed > 0))

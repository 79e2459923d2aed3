#!/usr/bin/env bash
# Runs fuzz targets under libFuzzer and the address sanitizer: tests/run fuzz [OPTIONS] [PACKAGE..]
#   --minutes M   CPU minutes for each target (default 10); takes longer on a busy machine
#   --jobs N      targets at a time (default: one for each core)
#   --only RE     only targets whose name the extended regular expression matches
# Prints a line for each target, as in docs/evidence/fuzz.md. Exits with 1 if any finds a bug.
# Failing inputs are kept in target/fuzz/out/TARGET/crashes, next to the corpus for the next run.
set -euo pipefail
cd "$(dirname "$0")/.."

minutes=10 jobs=$(nproc) only=. packages=()
while [ "$#" -gt 0 ]; do
	case "$1" in
	--minutes) minutes=$2 && shift 2 ;;
	--jobs) jobs=$2 && shift 2 ;;
	--only) only=$2 && shift 2 ;;
	-h | --help) sed -n '2,7s/^# \{0,1\}//p' "$0" && exit 0 ;;
	-*) echo "tests/run fuzz: there is no option $1; see --help" >&2 && exit 64 ;;
	*) packages+=("$1") && shift ;;
	esac
done

# The package of a file: the nearest Cargo.toml above it.
package_of() {
	local dir=$1
	while [ ! -e "$dir/Cargo.toml" ]; do dir=$(dirname "$dir"); done
	sed -n 's/^name = "\(.*\)"/\1/p' "$dir/Cargo.toml" | head -n 1
}
files=() every=() targets=()
for file in $(git grep -l 'bolero::check' -- '*.rs'); do
	package=$(package_of "$file")
	every+=("$package")
	case " ${packages[*]:-$package} " in *" $package "*) files+=("$file") ;; *) continue ;; esac
	case $file in
	*/tests/*)
		name=${file#*/tests/} && name=${name%%/*} crate=${file%%/tests/*}
		# One test program has all files of a crate, except those that Cargo.toml lists.
		if [ -e "$crate/tests/main.rs" ] && ! grep -qx "path = \"tests/$name\"" "$crate/Cargo.toml"
		then
			name=tests
		fi
		targets+=("--test=${name%.rs}")
		;;
	*) if [ -e "${file%%/src/*}/src/lib.rs" ]; then targets+=(--lib); else targets+=(--bins); fi ;;
	esac
done
[ "${#packages[@]}" -gt 0 ] || packages=("${every[@]}")
mapfile -t packages < <(printf '%s\n' "${packages[@]}" | sort -u)
mapfile -t targets < <(printf '%s\n' "${targets[@]}" | sort -u)

# A target's name is that of the function around the call.
names=$(awk '/fn [a-z0-9_]+\(/ { match($0, /fn [a-z0-9_]+/);
	name = substr($0, RSTART + 3, RLENGTH - 3) }
	/bolero::check/ { print name }' "${files[@]}" | sort -u)

# Build all at once, so that dependencies are built only once. The flags are those of cargo-bolero,
# and RUSTC_BOOTSTRAP makes a stable compiler accept them. Overflow checks and debug assertions are
# on.
out=${CARGO_TARGET_DIR:-$PWD/target}/fuzz
triple=$(rustc -vV | sed -n 's/^host: //p')
flags="--cfg fuzzing -Cpasses=sancov-module --cfg fuzzing_libfuzzer"
for what in inline-8bit-counters level=4 pc-table trace-compares stack-depth; do
	flags+=" -Cllvm-args=-sanitizer-coverage-$what"
done
echo "building ${packages[*]} (a quarter of an hour, the first time)" >&2
built=$(RUSTC_BOOTSTRAP=1 BOLERO_FUZZER=libfuzzer CARGO_INCREMENTAL=0 \
	CARGO_PROFILE_FUZZ_INHERITS=dev CARGO_PROFILE_FUZZ_OPT_LEVEL=2 CARGO_PROFILE_FUZZ_DEBUG=0 \
	RUSTFLAGS="$flags -Zsanitizer=address" \
	cargo test --no-run --locked --profile fuzz --target "$triple" --target-dir "$out" \
	"${targets[@]}" "${packages[@]/#/--package=}" 2>&1 | tee /dev/stderr |
	sed -n 's/^ *Executable .*(\(.*\))$/\1/p')

one() { # one SECONDS OUT PROGRAM TEST: a line of the table
	local dir="$2/out/${4//::/_}" left=$1 used=0 inputs=0 found=""
	local reached TIMEFORMAT="%0U %0S" user system n
	mkdir -p "$dir/corpus" "$dir/crashes"
	: >"$dir/log"
	export BOLERO_TEST_NAME=$4 BOLERO_LIBTEST_HARNESS=1
	# libFuzzer counts wall-clock time. Run it again until it has had 95 % of its CPU time.
	while [ "$((left * 20))" -gt "$1" ] && [ -z "$found" ]; do
		export BOLERO_LIBFUZZER_ARGS="$dir/corpus $dir/crashes -artifact_prefix=$dir/crashes/"
		BOLERO_LIBFUZZER_ARGS+=" -timeout=120 -rss_limit_mb=3000 -max_total_time=$left"
		BOLERO_LIBFUZZER_ARGS+=" -print_final_stats=1"
		{ time "$3" "$4" --exact --nocapture --quiet --test-threads 1 >"$dir/last" 2>&1 ||
			found=" **found something: $dir/log**"; } 2>"$dir/times"
		read -r user system <"$dir/times"
		used=$((used + user + system)) left=$(($1 - used))
		n=$(sed -n 's/^stat::number_of_executed_units: *//p' "$dir/last")
		inputs=$((inputs + ${n:-0}))
		cat "$dir/last" >>"$dir/log"
	done
	reached=$(sed -n 's/.*cov: \([0-9]*\) ft: \([0-9]*\).*/\1 edges, \2 features/p' "$dir/log" |
		tail -n 1)
	# shellcheck disable=SC2016 # these are Markdown's
	printf '| `%s` | %s | %d s | %s%s |\n' "$4" \
		"$(sed ':a;s/\B[0-9]\{3\}\>/,&/;ta' <<<"$inputs")" "$used" "$reached" "$found"
	[ -z "$found" ]
}
export -f one

for program in $built; do
	for test in $("$program" --list --format terse 2>/dev/null | sed -n 's/: test$//p'); do
		if grep -qx "${test##*::}" <<<"$names" && grep -Eq "$only" <<<"$test"; then
			printf '%s\0%s\0' "$program" "$test"
		fi
	done
done | xargs -0 -r -n 2 -P "$jobs" bash -c 'one "$@"' one "$((minutes * 60))" "$out"

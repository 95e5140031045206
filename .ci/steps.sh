# shellcheck shell=bash
# The step runner of .ci/run and .ci/nightly. The script that sources this file defines the array `all`, the
# table `minutes_max` and a function `step_NAME` for each step. Then it calls `run_steps SCRIPT "$@"`.

export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never} CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} DEBIAN_FRONTEND=noninteractive
# A test that needs a missing program fails instead of being skipped.
export VARVE_TEST_PEERS=required
tools=${VARVE_TEST_CACHE:-$HOME/.cache/varve-tests}/tools
export PATH=$PATH:$tools/bin

# Installs a Debian package, unless its program exists.
need_package() {
    local program=$1 package=$2 sudo=
    command -v "$program" >/dev/null && return
    [ "$(id -u)" = 0 ] || sudo=sudo
    $sudo apt-get update -qq && $sudo apt-get install -qq -y --no-install-recommends "$package" >/dev/null
}

# Installs a package of conda-forge, unless its program exists.
need_conda() {
    local program=$1 package=$2 action=create
    command -v "$program" >/dev/null && return
    [ ! -d "$tools/conda-meta" ] || action=install
    micromamba "$action" -q -y -p "$tools" -c conda-forge "$package"
}

# Installs a Cargo tool, unless it exists. Compiling one takes minutes, so a build from conda-forge comes first.
need_tool() { need_conda "$1" "$1" 2>/dev/null || cargo install --quiet --locked --root "$tools" "$1"; }

# The processor time that all programs have used since the machine started, in seconds.
processor_seconds() { awk -v hz="$(getconf CLK_TCK)" '/^cpu /{print int(($2 + $3 + $4 + $7 + $8) / hz)}' /proc/stat; }

# Runs each step in a process of its own, so that `timeout` can end it together with its children.
# shellcheck disable=SC2154
run_steps() {
    local script=$1 step code logs began cpu_before verdict failures=() summary=()
    shift
    [ "${1:-}" = list ] && { printf '%s\n' "${all[@]}"; exit; }
    [ -n "${CI_STEP:-}" ] && { "step_$CI_STEP"; exit; }
    [ $# -gt 0 ] || set -- "${all[@]}"
    rustc --version && logs=$(mktemp -d) || exit 1
    for step in "$@"; do
        printf '\n== %s\n' "$step"
        began=$SECONDS
        cpu_before=$(processor_seconds)
        # Not a pipe: a program that outlives its step would keep that open.
        : >"$logs/$step"
        tail -n +1 -f -s 0.1 --pid $$ "$logs/$step" &
        CI_STEP=$step timeout --kill-after=20 "${minutes_max[$step]:-10}m" "$script" >>"$logs/$step" 2>&1
        code=$?
        sleep 0.3
        kill $!
        case $code in
            0) verdict=ok ;;
            124 | 137) verdict=TOO-LONG; failures+=("$step") ;;
            *) verdict=FAILED; failures+=("$step") ;;
        esac
        summary+=("$(printf '%-10s %-8s %5d s, processor %5d s' "$step" "$verdict" $((SECONDS - began)) \
            $(($(processor_seconds) - cpu_before)))")
        echo "== $step: $verdict after $((SECONDS - began)) s"
    done
    for step in "${failures[@]}"; do
        printf '\n== why %s has failed\n' "$step"
        { grep -E -A2 '^(NEW FAILURE|SKIPPED|error)|^test .* (FAILED|has been running)|panicked at' "$logs/$step" | tail -n 30
          grep '^fail ' "$logs/$step" | grep -v ' known: '; tail -n 8 "$logs/$step"; } | cut -c1-600
    done
    rm -r "$logs"
    printf '\n== summary\n'
    printf '%s\n' "${summary[@]}"
    [ ${#failures[@]} = 0 ] || { echo "failed: ${failures[*]}"; exit 1; }
}

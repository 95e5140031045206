# shellcheck shell=bash
# The step runner of .ci/run and .ci/nightly. The script that sources this file defines the array `all`, the
# table `minutes_max` and a function `step_NAME` for each step. Then it calls `run_steps SCRIPT "$@"`. It can name
# one step in `background`, which then runs beside the later ones with the lowest priority.

export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never} CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} DEBIAN_FRONTEND=noninteractive
# Simulated clusters run faster if each crate is optimised as a whole. Only a rebuild takes longer.
export CARGO_PROFILE_TEST_CODEGEN_UNITS=1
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

# Installs a version of a program from PyPI, whose package has the same name.
need_pip() {
    local program=$1 version=$2
    local place=${tools%/*}/$program-$version
    [ -x "$place/bin/$program" ] ||
        { python3 -m venv "$place" && "$place/bin/pip" install -q --disable-pip-version-check "$program==$version"; } || return 1
    # A link, because the folder also has an interpreter.
    mkdir -p "$place/program" && ln -sf "../bin/$program" "$place/program" && PATH=$place/program:$PATH
}

# Installs a Cargo tool, unless it exists. Compiling one takes minutes, so a build from conda-forge comes first.
need_tool() { need_conda "$1" "$1" 2>/dev/null || cargo install --quiet --locked --root "$tools" "$1"; }

# The processor time that all programs have used since the machine started, in seconds.
processor_seconds() { awk -v hz="$(getconf CLK_TCK)" '/^cpu /{print int(($2 + $3 + $4 + $7 + $8) / hz)}' /proc/stat; }

# Runs a step in a process of its own, so that `timeout` can end it together with its children. Writes its output and
# its line of the summary to files in `$logs`.
# shellcheck disable=SC2154
run_step() {
    local step=$1 niceness=$2 began=$SECONDS cpu_before verdict
    cpu_before=$(processor_seconds)
    CI_STEP=$step nice -n "$niceness" timeout --kill-after=20 "${minutes_max[$step]:-10}m" "$script" >>"$logs/$step" 2>&1
    case $? in
        0) verdict=ok ;;
        124 | 137) verdict=TOO-LONG ;;
        *) verdict=FAILED ;;
    esac
    printf '%-10s %-8s %5d s, processor %5d s\n' "$step" "$verdict" $((SECONDS - began)) \
        $(($(processor_seconds) - cpu_before)) >"$logs/$step.summary"
    [ $verdict = ok ]
}

# Prints the output of a step until its process has ended. Adds to `summary` and `failures`.
follow_step() {
    local step=$1 process=$2
    printf '\n== %s\n' "$step"
    # Not a pipe: a program that outlives its step would keep that open.
    tail -n +1 -f -s 0.1 --pid "$process" "$logs/$step"
    wait "$process" || failures+=("$step")
    summary+=("$(cat "$logs/$step.summary")")
    echo "== ${summary[-1]}"
}

# shellcheck disable=SC2154
run_steps() {
    local script=$1 step logs background_process failures=() summary=()
    shift
    [ "${1:-}" = list ] && { printf '%s\n' "${all[@]}"; exit; }
    [ -n "${CI_STEP:-}" ] && { "step_$CI_STEP"; exit; }
    [ $# -gt 0 ] || set -- "${all[@]}"
    rustc --version && logs=$(mktemp -d) || exit 1
    for step in "$@"; do
        : >"$logs/$step"
        if [ "$step" = "${background:-}" ]; then
            run_step "$step" 19 &
            background_process=$!
        else
            run_step "$step" 0 &
            follow_step "$step" $!
        fi
    done
    [ -z "${background_process:-}" ] || follow_step "$background" "$background_process"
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

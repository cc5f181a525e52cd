#!/usr/bin/env bash
# Lets the distributions' linters judge the packages of `make deb rpm`. Their warnings are printed, and their errors fail.
#
#   deploy/scripts/lint-packages.sh DIR
set -euo pipefail
here=$(dirname "$0")
"$here/deps.sh" lintian rpmlint
lintian --allow-root --fail-on error "$1/rn.deb"
rpmlint --rpmlintrc "$here/../rpm/rn.rpmlintrc" "$(realpath "$1/rn.rpm")"

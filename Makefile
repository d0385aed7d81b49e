# All everyday commands. The work is done by scripts/.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help demo tour test test-system test-interop test-all test-long test-updater test-packages test-compose test-kubernetes test-desktops test-clouds chaos fuzz docs dist verify fix bench bench-agent bench-audit bench-client bench-cluster bench-commands bench-gateway bench-overload bench-phone bench-policy bench-portal bench-scale bench-session bench-sync

help: ## List these commands
	@sed -n 's/^\([a-z-]*\): ## \(.*\)/\1|\2/p' $(MAKEFILE_LIST) | while IFS='|' read -r name text; do printf '  make %-15s %s\n' "$$name" "$$text"; done

demo: ## Three brokers in three regions, connectors and applications on this machine, until Ctrl-C
	@scripts/bootstrap
	@scripts/selvedge demo

tour: ## The same unattended: verifies and measures every promise, and fails if one does not hold
	@scripts/bootstrap
	@scripts/selvedge tour

test: ## Unit and property tests, the simulation and smoke tests; ARGS=NAME runs some
	@scripts/bootstrap
	@scripts/test fast $(ARGS)

test-system: ## The other tests with real processes, and the tour; needs root
	@scripts/bootstrap
	@scripts/test system $(ARGS)

test-interop: ## Tests against browsers, third-party servers and released builds; needs root
	@scripts/bootstrap
	@scripts/test interop $(ARGS)

test-all: ## Every suite in this list, which takes hours; resumes, and ARGS=--status only prints the results; needs root
	@scripts/test-all $(ARGS)

chaos: ## Every fault scenario on real processes, 300 simulated seeds, and the planted bugs; needs root
	@scripts/bootstrap
	@scripts/chaos

fuzz: ## Fuzz each of our own parsers for a minute; ARGS="600 scim" fuzzes some for longer
	@scripts/bootstrap
	@scripts/fuzz $(ARGS)

docs: ## Build the manual as a searchable site in target/docs
	@scripts/docs

dist: ## Packages and images for Linux, an MSI and macOS archives, in target/dist/packages
	@scripts/bootstrap
	@scripts/dist

test-updater: ## Update machines with systemd through the root updater, with a development build; needs root
	@scripts/bootstrap
	@scripts/selvedge --version
	@. scripts/env.sh && PROGRAM="$$target/debug/selvedge" scripts/test-packages update

test-compose: ## Run the compose files and the set-ups behind web servers, as the docs say; needs root
	@scripts/test-compose

test-kubernetes: ## Install the Helm charts on a Kubernetes node, as the docs say; needs root
	@scripts/bootstrap
	@scripts/test-kubernetes

test-clouds: ## Validate the Terraform modules, apply those for AWS to moto, and run their boot scripts; needs root
	@scripts/bootstrap
	@scripts/test-clouds

test-desktops: ## Run the Windows client under Wine against real clusters, link the macOS ones, and test their installer
	@scripts/bootstrap
	@scripts/test-desktops

verify: ## Check formatting, lints, docs, licences and unused dependencies, and run the tests; changes nothing
	@scripts/bootstrap --verify
	@scripts/verify

test-packages: dist ## Install the packages on machines with systemd, as the install page says; needs root
	@scripts/test-packages

test-long: ## The three tiers with more seeds, rounds and kills, and an hour of churn; needs root
	@scripts/bootstrap
	SELVEDGE_LONG=1 SELVEDGE_ACCESS_S=1200 SELVEDGE_NAMES_S=1200 PROPTEST_RNG_SEED=$(shell date +%s) scripts/test fast
	@SELVEDGE_LONG=1 scripts/test system
	@SELVEDGE_LONG=1 scripts/test interop
	@scripts/bench bench-scale --thousands 1 --soak 60

fix: ## Apply the formatter and automatic lint fixes, and update the features that all tests share
	@scripts/bootstrap --verify
	@. scripts/env.sh && PATH="$$tools/bin:$$PATH" cargo hakari generate
	@scripts/cargo fmt --all
	@scripts/cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged

bench: ## Measure a broker against HAProxy; ARGS="--first-byte" leaves out the bulk flows
	@scripts/bootstrap
	@scripts/bench bench $(ARGS)

bench-agent: ## Measure suggested policies in a synthetic data centre, and what agents cost; needs root
	@scripts/bootstrap
	@scripts/bench bench-agent

bench-audit: ## Measure the delivery of audit records against rsyslog
	@scripts/bootstrap
	@scripts/bench bench-audit

bench-client: ## Measure what `client up` costs a machine's programs; ARGS=--exit measures only an exit; needs root
	@scripts/bootstrap
	@scripts/bench bench-client $(ARGS)

bench-cluster: ## Measure the replicated log against etcd; ARGS="--only commits" runs a part, ARGS=--help shows all options
	@scripts/bootstrap
	@scripts/bench bench-cluster $(ARGS)

bench-commands: ## Measure every log command at its limits, in a development build; ARGS="2000 lists" runs a smaller part
	@scripts/bootstrap
	@scripts/cargo bench --locked --profile dev -p selvedge-domain --bench commands -- $(ARGS)

bench-gateway: ## Measure a gateway against HAProxy as a transparent proxy; needs root
	@scripts/bootstrap
	@scripts/bench bench-gateway

bench-overload: ## Offer a broker three times its capacity; ARGS=--trace prints every second; needs root
	@scripts/bootstrap
	@scripts/bench bench-overload $(ARGS)

bench-phone: ## Measure a portal's WireGuard entry against wireguard-go, and 5,000 idle phones; ARGS=--help shows the sizes; needs root
	@scripts/bootstrap
	@scripts/bench bench-phone $(ARGS)

bench-policy: ## Measure decisions with 1,000,000 users, and suggestions; ARGS="--roles DIR" measures only those
	@scripts/bootstrap
	@scripts/bench bench-policy $(ARGS)

bench-portal: ## Measure a portal against nginx as a reverse proxy
	@scripts/bootstrap
	@scripts/bench bench-portal

bench-scale: ## Measure three brokers with 10,000 clients; ARGS="--thousands 1" runs a tenth of the size
	@scripts/bootstrap
	@scripts/bench bench-scale $(ARGS)

bench-session: ## Measure round trips and throughput over a long path, and CPU against rathole; needs root
	@scripts/bootstrap
	@scripts/bench bench-session

bench-sync: ## Measure a directory sync of 50,000 users from OpenLDAP; ARGS="--users 5000" runs a tenth of the size
	@scripts/bootstrap
	@scripts/cargo build --profile dist --locked -p selvedge
	@. scripts/env.sh && python3 benches/sync.py "$$target/dist/selvedge" "$$(scripts/tool slapd)" $(ARGS)

# Scrapes three nodes on this machine: see src/book/manual/metrics.md.

global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: kvstore
    # `password` is a file in this directory. Omit `basic_auth` if the nodes have no password.
    basic_auth: {username: default, password_file: password}
    static_configs:
      - targets: ["localhost:8080", "localhost:8081", "localhost:8082"]

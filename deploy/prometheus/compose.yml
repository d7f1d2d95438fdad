# The configuration of Prometheus in deploy/compose.yml.
global:
  scrape_interval: 15s
rule_files: [ciro.yml]
scrape_configs:
  - job_name: ciro
    static_configs:
      - targets: ["node-1:8080", "node-2:8080", "node-3:8080"]

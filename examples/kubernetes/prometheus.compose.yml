# Scrapes the members of compose.yaml.
global: { scrape_interval: 5s, evaluation_interval: 5s }
rule_files: [alerts.yml]
scrape_configs:
  - job_name: quorate
    static_configs:
      - targets: ["quorate-0:8080", "quorate-1:8080", "quorate-2:8080"]

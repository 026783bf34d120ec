# Scrapes the replicas of compose.yaml.
global: { scrape_interval: 5s, evaluation_interval: 5s }
rule_files: [alerts.yml]
scrape_configs:
  - job_name: quorate
    dns_sd_configs:
      - { names: [replica], type: A, port: 8080, refresh_interval: 5s }

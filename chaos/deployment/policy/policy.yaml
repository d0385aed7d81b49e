{kind: Region, name: frankfurt, latitude: 50.1, longitude: 8.7}
---
{kind: Region, name: virginia, latitude: 39.0, longitude: -77.5}
---
{kind: Region, name: singapore, latitude: 1.3, longitude: 103.8}
---
{kind: ConnectorGroup, name: frankfurt, region: frankfurt}
---
{kind: ConnectorGroup, name: virginia, region: virginia}
---
{kind: Zone, name: internal}
---
{kind: Segment, name: crm, hosts: [crm.internal], tcp: ["8080"], connector_groups: [frankfurt]}
---
{kind: Segment, name: wiki, hosts: [wiki.internal], tcp: ["8080"], connector_groups: [virginia]}
---
{kind: Policy, name: sales, allow: {groups: [sales], segments: [crm, wiki]}}

AWSTemplateFormatVersion: "2010-09-09"
Description: Selvedge connectors in an autoscaling group. See docs/how-to/deploy-on-aws.md.

Parameters:
  VpcId:
    Type: AWS::EC2::VPC::Id
    Description: The VPC
  SubnetIds:
    Type: List<AWS::EC2::Subnet::Id>
    Description: Private subnets with a route to the brokers and to AWS APIs
  Size:
    Type: Number
    Description: Number of connectors
    Default: 2
    MinValue: 1
    MaxValue: 100
  ApplicationCidr:
    Type: String
    Description: Network that the security group lets the connectors reach
    AllowedPattern: '^([0-9]{1,3}\.){3}[0-9]{1,3}/[0-9]{1,2}$'
    ConstraintDescription: must be an IPv4 network
  Allow:
    Type: CommaDelimitedList
    Description: "The connectors' allow list: networks with optional ports, such as 10.20.0.0/24:8080"
    AllowedPattern: '^[0-9./:-]+$'
    ConstraintDescription: must be IPv4 networks with optional ports
  BrokerHost:
    Type: String
    Description: Name or IPv4 address of the broker to enrol with
    AllowedPattern: '^[A-Za-z0-9.-]+$'
    ConstraintDescription: must be a host name or IPv4 address without a port
  BrokerWebPort:
    Type: Number
    Description: Port of the brokers' web listeners
    Default: 8443
    MinValue: 1
    MaxValue: 65535
  BrokerEdgePort:
    Type: Number
    Description: Port of the brokers' edge listeners
    Default: 443
    MinValue: 1
    MaxValue: 65535
  KeySecretArn:
    Type: String
    Description: ARN of the Secrets Manager secret that holds the provisioning key as plain text. Create the key with --ephemeral, so that replaced instances leave the list of connectors
    AllowedPattern: '^arn:[a-z-]+:secretsmanager:[a-z0-9-]+:[0-9]{12}:secret:[A-Za-z0-9/_+=.@-]+$'
    ConstraintDescription: must be the full ARN of a secret
  BinaryUrl:
    Type: String
    Description: HTTPS URL of the selvedge binary for x86-64
    AllowedPattern: '^https://[A-Za-z0-9._~:/?&=%+-]+$'
    ConstraintDescription: must be an HTTPS URL without quotes or spaces
  BinarySha256:
    Type: String
    Description: SHA-256 of the binary
    AllowedPattern: '^[0-9a-f]{64}$'
    ConstraintDescription: must be 64 lowercase hexadecimal digits
  ImageId:
    Type: AWS::EC2::Image::Id
    Description: Amazon Linux 2023 image for x86-64 (the standard one, which includes the AWS CLI)
  InstanceType:
    Type: String
    Description: An x86-64 instance type
    Default: c6i.large

Conditions:
  WebNeedsRule: !Not [!Equals [!Ref BrokerWebPort, "443"]]
  EdgeNeedsRule: !Not [!Equals [!Ref BrokerEdgePort, "443"]]

Resources:
  # No inbound rule: connectors only dial out.
  SecurityGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Selvedge connectors
      VpcId: !Ref VpcId
      SecurityGroupEgress:
        - Description: AWS APIs, packages, the binary, and brokers on this port
          IpProtocol: tcp
          FromPort: 443
          ToPort: 443
          CidrIp: 0.0.0.0/0
        - !If
          - WebNeedsRule
          - Description: Web listeners of the brokers
            IpProtocol: tcp
            FromPort: !Ref BrokerWebPort
            ToPort: !Ref BrokerWebPort
            CidrIp: 0.0.0.0/0
          - !Ref AWS::NoValue
        - !If
          - EdgeNeedsRule
          - Description: Edge listeners of the brokers
            IpProtocol: tcp
            FromPort: !Ref BrokerEdgePort
            ToPort: !Ref BrokerEdgePort
            CidrIp: 0.0.0.0/0
          - !Ref AWS::NoValue
        - Description: Applications
          IpProtocol: tcp
          FromPort: 0
          ToPort: 65535
          CidrIp: !Ref ApplicationCidr
        - Description: Applications
          IpProtocol: udp
          FromPort: 0
          ToPort: 65535
          CidrIp: !Ref ApplicationCidr

  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: {Service: ec2.amazonaws.com}
            Action: sts:AssumeRole
      Policies:
        - PolicyName: read-provisioning-key
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: secretsmanager:GetSecretValue
                Resource: !Ref KeySecretArn

  Profile:
    Type: AWS::IAM::InstanceProfile
    Properties:
      Roles: [!Ref Role]

  LaunchTemplate:
    Type: AWS::EC2::LaunchTemplate
    Properties:
      LaunchTemplateData:
        ImageId: !Ref ImageId
        InstanceType: !Ref InstanceType
        IamInstanceProfile: {Arn: !GetAtt Profile.Arn}
        MetadataOptions: {HttpEndpoint: enabled, HttpTokens: required, HttpPutResponseHopLimit: 1}
        BlockDeviceMappings:
          - DeviceName: /dev/xvda
            Ebs: {Encrypted: true, VolumeType: gp3}
        NetworkInterfaces:
          - DeviceIndex: 0
            AssociatePublicIpAddress: false
            DeleteOnTermination: true
            Groups: [!Ref SecurityGroup]
        UserData:
          Fn::Base64:
            Fn::Sub:
              - |
                #!/bin/bash
                # Runs once, at the first boot of Amazon Linux 2023.
                set -euo pipefail
                # A stopped instance is replaced by its autoscaling group. The delay leaves time to read the console output.
                trap '[ $? = 0 ] || shutdown -h +10' EXIT

                download=$(mktemp)
                curl --fail --silent --show-error --location --proto '=https' --retry 10 --retry-connrefused \
                  --output "$download" '${BinaryUrl}'
                echo '${BinarySha256}'"  $download" | sha256sum --check
                install -m 0755 "$download" /usr/local/bin/selvedge
                rm "$download"
                id selvedge >/dev/null 2>&1 || useradd --system --home-dir / --shell /usr/sbin/nologin selvedge
                install -d -m 0700 -o selvedge -g selvedge /var/lib/selvedge-connector
                install -d /etc/selvedge

                cat >/etc/selvedge/connector.toml <<'EOF'
                state = "/var/lib/selvedge-connector"
                allow = ["${AllowList}"]
                drain_ms = 20000
                health = "127.0.0.1:8090"
                EOF
                /usr/local/bin/selvedge connector check --config /etc/selvedge/connector.toml

                cat >/etc/systemd/system/selvedge-connector.service <<'EOF'
                [Unit]
                Description=Selvedge connector
                Wants=network-online.target
                After=network-online.target

                [Service]
                Type=notify
                # For HTTPS_PROXY and NO_PROXY.
                EnvironmentFile=-/etc/selvedge/environment
                # If no group may open ping sockets, allow ours. CAP_NET_RAW would also permit sniffing and spoofing.
                ExecStartPre=-+/bin/sh -ec 'cd /proc/sys/net/ipv4; if grep -qx 1.0 ping_group_range; then id -g selvedge | sed "s/.*/& &/" >ping_group_range; fi'
                ExecStart=/usr/local/bin/selvedge connector run --config /etc/selvedge/connector.toml
                ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
                # Keep this above drain_ms.
                TimeoutStopSec=30
                # A restart hands open sessions to the next process.
                RestartKillSignal=SIGUSR2
                FileDescriptorStoreMax=1
                Restart=always
                RestartSec=1
                User=selvedge
                StateDirectory=selvedge-connector
                StateDirectoryMode=0700
                LimitNOFILE=131072

                # A connector only dials out, which needs no capability.
                CapabilityBoundingSet=
                MemoryDenyWriteExecute=yes
                NoNewPrivileges=yes
                PrivateDevices=yes
                RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK
                ProtectSystem=strict
                ProtectHome=yes
                PrivateTmp=yes
                ProtectClock=yes
                ProtectControlGroups=yes
                ProtectHostname=yes
                ProtectKernelLogs=yes
                ProtectKernelModules=yes
                ProtectKernelTunables=yes
                ProtectProc=invisible
                LockPersonality=yes
                RestrictNamespaces=yes
                RestrictRealtime=yes
                RestrictSUIDSGID=yes
                SystemCallArchitectures=native
                SystemCallFilter=@system-service
                # An old systemd does not know newer calls, such as pidfd_open, and would kill the process.
                SystemCallErrorNumber=ENOSYS

                [Install]
                WantedBy=multi-user.target
                EOF

                cat >/usr/local/sbin/selvedge-enrol <<'EOF'
                #!/bin/bash
                set -euo pipefail
                # The provisioning key passes through a pipe only.
                aws secretsmanager get-secret-value --region '${AWS::Region}' --secret-id '${KeySecretArn}' \
                  --query SecretString --output text |
                  runuser -u selvedge -- /usr/local/bin/selvedge connector enrol --web '${BrokerHost}:${BrokerWebPort}' \
                    --secret - --name "$(cat /var/lib/cloud/data/instance-id)" --state /var/lib/selvedge-connector
                EOF

                # The cluster removes the connectors of an ephemeral key after an hour offline, even those that were only cut off.
                cat >/usr/local/sbin/selvedge-enrol-again <<'EOF'
                #!/bin/bash
                curl --fail --silent --noproxy '*' --max-time 5 --output /dev/null http://127.0.0.1:8090/readyz && exit
                # Does nothing if the connector is still enrolled, and fails if it must enrol again while it runs.
                /usr/local/sbin/selvedge-enrol && exit
                systemctl stop selvedge-connector.service
                /usr/local/sbin/selvedge-enrol
                systemctl start --no-block selvedge-connector.service
                EOF
                chmod 0755 /usr/local/sbin/selvedge-enrol /usr/local/sbin/selvedge-enrol-again

                cat >/etc/systemd/system/selvedge-enrol.service <<'EOF'
                [Unit]
                Description=Enrol the Selvedge connector again if the cluster has removed it

                [Service]
                Type=oneshot
                EnvironmentFile=-/etc/selvedge/environment
                ExecStart=/usr/local/sbin/selvedge-enrol-again
                TimeoutStartSec=240
                EOF

                cat >/etc/systemd/system/selvedge-enrol.timer <<'EOF'
                [Timer]
                OnActiveSec=5min
                OnUnitInactiveSec=5min

                [Install]
                WantedBy=timers.target
                EOF

                attempts=1
                until /usr/local/sbin/selvedge-enrol; do
                  if ((attempts++ == 30)); then
                    echo 'cannot enrol: check that the provisioning key is valid and the broker is reachable' >&2
                    exit 1
                  fi
                  sleep 10
                done
                systemctl daemon-reload
                echo tcp_bbr | install -Dm 644 /dev/stdin /etc/modules-load.d/selvedge.conf
                modprobe tcp_bbr || echo "cannot load BBR congestion control (SE0423)" >&2
                systemctl enable --now --no-block selvedge-enrol.timer selvedge-connector.service
              - AllowList: !Join ['", "', !Ref Allow]

  Group:
    Type: AWS::AutoScaling::AutoScalingGroup
    Properties:
      MinSize: !Ref Size
      MaxSize: !Ref Size
      VPCZoneIdentifier: !Ref SubnetIds
      LaunchTemplate:
        LaunchTemplateId: !Ref LaunchTemplate
        Version: !GetAtt LaunchTemplate.LatestVersionNumber
      Tags:
        - {Key: Name, Value: selvedge-connector, PropagateAtLaunch: true}

Outputs:
  SecurityGroupId:
    Description: Security group of the connectors, for the inbound rules of applications
    Value: !Ref SecurityGroup
  RoleName:
    Description: Role of the instances, for further policies
    Value: !Ref Role

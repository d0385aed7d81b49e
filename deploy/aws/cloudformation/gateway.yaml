AWSTemplateFormatVersion: "2010-09-09"
Transform: AWS::LanguageExtensions
Description: A pair of Selvedge gateways, with routes and DNS forwarding. See docs/how-to/deploy-on-aws.md.

Parameters:
  VpcId:
    Type: AWS::EC2::VPC::Id
    Description: The VPC
  SubnetIdA:
    Type: AWS::EC2::Subnet::Id
    Description: Private subnet of gateway A, with a route to the brokers and to AWS APIs
  AvailabilityZoneA:
    Type: AWS::EC2::AvailabilityZone::Name
    Description: Availability zone of subnet A
  ResolverAddressA:
    Type: String
    Description: Free address in subnet A, for the outbound endpoint of the resolver
    AllowedPattern: '^([0-9]{1,3}\.){3}[0-9]{1,3}$'
    ConstraintDescription: must be an IPv4 address
  SubnetIdB:
    Type: AWS::EC2::Subnet::Id
    Description: Private subnet of gateway B, with a route to the brokers and to AWS APIs
  AvailabilityZoneB:
    Type: AWS::EC2::AvailabilityZone::Name
    Description: Availability zone of subnet B
  ResolverAddressB:
    Type: String
    Description: Free address in subnet B, for the outbound endpoint of the resolver
    AllowedPattern: '^([0-9]{1,3}\.){3}[0-9]{1,3}$'
    ConstraintDescription: must be an IPv4 address
  WorkloadCidr:
    Type: String
    Description: Network of the workloads that may send packets to the gateways
    AllowedPattern: '^(10\.[0-9.]+/([89]|[12][0-9]|3[0-2])|(172\.(1[6-9]|2[0-9]|3[01])|192\.168|100\.(6[4-9]|[7-9][0-9]|1[01][0-9]|12[0-7]))\.[0-9.]+/(1[0-9]|2[0-9]|3[0-2]))$'
    ConstraintDescription: must be a private IPv4 network
  RouteTableIds:
    Type: CommaDelimitedList
    Description: Route tables of the workloads' subnets, not those of the gateways' subnets
    AllowedPattern: '^rtb-[0-9a-f]+$'
    ConstraintDescription: must be IDs of route tables
  Zone:
    Type: String
    Description: DNS zone that the VPC resolver forwards to the gateways
    AllowedPattern: '^[a-z0-9][a-z0-9.-]*$'
    ConstraintDescription: must be a DNS name in lowercase
  Pool:
    Type: String
    Description: Network of the synthetic addresses
    Default: 100.127.0.0/16
    AllowedPattern: '^[0-9]{1,3}\.[0-9]{1,3}\.0\.0/16$'
    ConstraintDescription: must be an IPv4 network of size /16
  InternetEgress:
    Type: String
    Description: Also route 0.0.0.0/0 to the gateways; the route tables must not have that route yet
    Default: "false"
    AllowedValues: ["true", "false"]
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
    Description: ARN of the Secrets Manager secret that holds the provisioning key as plain text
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
  RoutesInternet: !Equals [!Ref InternetEgress, "true"]

Resources:
  SecurityGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Selvedge gateways
      VpcId: !Ref VpcId
      SecurityGroupIngress:
        - Description: Connections of workloads
          IpProtocol: tcp
          FromPort: 0
          ToPort: 65535
          CidrIp: !Ref WorkloadCidr
        - Description: Connections of workloads
          IpProtocol: udp
          FromPort: 0
          ToPort: 65535
          CidrIp: !Ref WorkloadCidr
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
        - !If
          - RoutesInternet
          - Description: Internet egress
            IpProtocol: tcp
            FromPort: 0
            ToPort: 65535
            CidrIp: 0.0.0.0/0
          - !Ref AWS::NoValue
        - !If
          - RoutesInternet
          - Description: Internet egress
            IpProtocol: udp
            FromPort: 0
            ToPort: 65535
            CidrIp: 0.0.0.0/0
          - !Ref AWS::NoValue

  HealthIn:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      GroupId: !Ref SecurityGroup
      Description: Health checks from the peer
      IpProtocol: tcp
      FromPort: 8091
      ToPort: 8091
      SourceSecurityGroupId: !Ref SecurityGroup

  HealthOut:
    Type: AWS::EC2::SecurityGroupEgress
    Properties:
      GroupId: !Ref SecurityGroup
      Description: Health checks of the peer
      IpProtocol: tcp
      FromPort: 8091
      ToPort: 8091
      DestinationSecurityGroupId: !Ref SecurityGroup

  DnsTcp:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      GroupId: !Ref SecurityGroup
      Description: DNS from the resolver
      IpProtocol: tcp
      FromPort: 53
      ToPort: 53
      SourceSecurityGroupId: !Ref ResolverSecurityGroup

  DnsUdp:
    Type: AWS::EC2::SecurityGroupIngress
    Properties:
      GroupId: !Ref SecurityGroup
      Description: DNS from the resolver
      IpProtocol: udp
      FromPort: 53
      ToPort: 53
      SourceSecurityGroupId: !Ref ResolverSecurityGroup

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

  # The interfaces outlive the instances, so routes, resolver targets and peer addresses survive a replacement.
  InterfaceA:
    Type: AWS::EC2::NetworkInterface
    # Otherwise the interface could be given the address that is meant for the resolver.
    DependsOn: ResolverEndpoint
    Properties:
      Description: Selvedge gateway A
      SubnetId: !Ref SubnetIdA
      GroupSet: [!Ref SecurityGroup]
      SourceDestCheck: false

  InterfaceB:
    Type: AWS::EC2::NetworkInterface
    # Otherwise the interface could be given the address that is meant for the resolver.
    DependsOn: ResolverEndpoint
    Properties:
      Description: Selvedge gateway B
      SubnetId: !Ref SubnetIdB
      GroupSet: [!Ref SecurityGroup]
      SourceDestCheck: false

  # Each gateway is an autoscaling group of one instance.
  Fn::ForEach::Gateways:
    - Side
    - [A, B]
    - LaunchTemplate${Side}:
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
                NetworkInterfaceId: {Ref: {"Fn::Sub": "Interface${Side}"}}
                DeleteOnTermination: false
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
                    install -d -m 0700 -o selvedge -g selvedge /var/lib/selvedge-gateway
                    install -d /etc/selvedge

                    # Workloads may send to every port of this machine, so nothing else should listen.
                    systemctl mask --now sshd.service
                    # At first boot, the SSM agent's update can lock RPM or empty its cache.
                    attempts=1
                    until dnf install --assumeyes nftables iproute; do
                      if ((attempts++ == 30)); then exit 1; fi
                      sleep 10
                    done
                    echo 'net.ipv4.ip_forward = 0' >/etc/sysctl.d/99-selvedge-gateway.conf
                    sysctl --load /etc/sysctl.d/99-selvedge-gateway.conf

                    if [ '${Side}' = A ]; then
                      own_interface='${InterfaceA}' peer='${InterfaceB.PrimaryPrivateIpAddress}'
                    else
                      own_interface='${InterfaceB}' peer='${InterfaceA.PrimaryPrivateIpAddress}'
                    fi
                    destinations='"${Pool}"'
                    if [ '${InternetEgress}' = true ]; then destinations+=', "0.0.0.0/0"'; fi
                    device=$(ip -4 route show default | awk '{ print $5; exit }')

                    cat >/usr/local/bin/selvedge-take-over <<'EOF'
                    #!/bin/bash
                    # Usage: selvedge-take-over INTERFACE_ID DESTINATION...
                    # Points the routes at this gateway. The calls run in parallel because the gateway allows 10 s for all of them.
                    set -u
                    interface=$1
                    shift
                    calls=
                    for table in ${Tables}; do
                      for destination in "$@"; do
                        aws ec2 replace-route --region '${AWS::Region}' --cli-connect-timeout 3 --cli-read-timeout 5 \
                          --route-table-id "$table" --destination-cidr-block "$destination" --network-interface-id "$interface" &
                        calls+=" $!"
                      done
                    done
                    status=0
                    for call in $calls; do wait "$call" || status=1; done
                    exit "$status"
                    EOF
                    chmod 0755 /usr/local/bin/selvedge-take-over

                    cat >/etc/selvedge/gateway.toml <<EOF
                    state = "/var/lib/selvedge-gateway"
                    interfaces = ["$device"]
                    pool = "${Pool}"
                    # The VPC resolver sends only the zone here. Forwarding a name back to the resolver would loop.
                    other_names = "refuse"
                    health = "0.0.0.0:8091"
                    drain_ms = 20000

                    [pair]
                    peer = "$peer:8091"
                    take_over = ["/usr/local/bin/selvedge-take-over", "$own_interface", $destinations]
                    EOF
                    /usr/local/bin/selvedge gateway check --config /etc/selvedge/gateway.toml

                    cat >/etc/systemd/system/selvedge-gateway.service <<'EOF'
                    [Unit]
                    Description=Selvedge gateway
                    Wants=network-online.target
                    # nftables.service can flush all rules when it starts.
                    After=network-online.target nftables.service

                    [Service]
                    Type=notify
                    # For HTTPS_PROXY and NO_PROXY.
                    EnvironmentFile=-/etc/selvedge/environment
                    ExecStart=/usr/local/bin/selvedge gateway run --config /etc/selvedge/gateway.toml
                    ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
                    # After a crash, the capture rules would send packets to a listener that is gone.
                    ExecStopPost=/usr/local/bin/selvedge gateway restore
                    # SIGTERM goes to the gateway only, so that a running nft, ip or take_over command can finish.
                    KillMode=mixed
                    # Keep this above drain_ms.
                    TimeoutStopSec=30
                    Restart=always
                    RestartSec=1
                    User=selvedge
                    StateDirectory=selvedge-gateway
                    StateDirectoryMode=0700
                    LimitNOFILE=131072

                    # Capture rules and routes, transparent sockets, and port 53. sh, nft, ip and take_over inherit these.
                    AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW CAP_NET_BIND_SERVICE
                    CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW CAP_NET_BIND_SERVICE
                    # MemoryDenyWriteExecute is not set: take_over is often a cloud's command line, whose interpreter may need such memory.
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

                    # The provisioning key passes through a pipe only.
                    enrol() {
                      aws secretsmanager get-secret-value --region '${AWS::Region}' --secret-id '${KeySecretArn}' \
                        --query SecretString --output text |
                        runuser -u selvedge -- /usr/local/bin/selvedge gateway enrol --web '${BrokerHost}:${BrokerWebPort}' \
                          --secret - --name "$(cat /var/lib/cloud/data/instance-id)" --state /var/lib/selvedge-gateway
                    }
                    attempts=1
                    until enrol; do
                      if ((attempts++ == 30)); then
                        echo 'cannot enrol: check that the provisioning key is valid and the broker is reachable' >&2
                        exit 1
                      fi
                      sleep 10
                    done
                    systemctl daemon-reload
                    systemctl enable --now --no-block selvedge-gateway.service
                  - Tables: !Join [" ", !Ref RouteTableIds]
      Group${Side}:
        Type: AWS::AutoScaling::AutoScalingGroup
        # A gateway that cannot see its peer takes the routes.
        DependsOn: [HealthIn, HealthOut]
        Properties:
          MinSize: "1"
          MaxSize: "1"
          AvailabilityZones:
            - Ref: {"Fn::Sub": "AvailabilityZone${Side}"}
          LaunchTemplate:
            LaunchTemplateId: {Ref: {"Fn::Sub": "LaunchTemplate${Side}"}}
            Version: {"Fn::GetAtt": [{"Fn::Sub": "LaunchTemplate${Side}"}, LatestVersionNumber]}
          Tags:
            - {Key: Name, Value: !Sub "selvedge-gateway-${Side}", PropagateAtLaunch: true}

  # The routes start at gateway A. After a failover, drift detection reports their target as changed.
  Fn::ForEach::RouteTables:
    - Table
    - !Ref RouteTableIds
    - PoolRoute&{Table}:
        Type: AWS::EC2::Route
        Properties:
          RouteTableId: !Ref Table
          DestinationCidrBlock: !Ref Pool
          NetworkInterfaceId: !Ref InterfaceA
      InternetRoute&{Table}:
        Type: AWS::EC2::Route
        Condition: RoutesInternet
        Properties:
          RouteTableId: !Ref Table
          DestinationCidrBlock: 0.0.0.0/0
          NetworkInterfaceId: !Ref InterfaceA
      TakeOver&{Table}:
        Type: AWS::IAM::RolePolicy
        Properties:
          RoleName: !Ref Role
          PolicyName: !Sub take-over-${Table}
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ec2:ReplaceRoute
                Resource: !Sub arn:${AWS::Partition}:ec2:${AWS::Region}:${AWS::AccountId}:route-table/${Table}

  ResolverSecurityGroup:
    Type: AWS::EC2::SecurityGroup
    Properties:
      GroupDescription: Resolver endpoint for Selvedge gateways
      VpcId: !Ref VpcId
      SecurityGroupEgress:
        - Description: DNS to the gateways
          IpProtocol: tcp
          FromPort: 53
          ToPort: 53
          DestinationSecurityGroupId: !Ref SecurityGroup
        - Description: DNS to the gateways
          IpProtocol: udp
          FromPort: 53
          ToPort: 53
          DestinationSecurityGroupId: !Ref SecurityGroup

  ResolverEndpoint:
    Type: AWS::Route53Resolver::ResolverEndpoint
    Properties:
      Direction: OUTBOUND
      SecurityGroupIds: [!Ref ResolverSecurityGroup]
      IpAddresses:
        - {SubnetId: !Ref SubnetIdA, Ip: !Ref ResolverAddressA}
        - {SubnetId: !Ref SubnetIdB, Ip: !Ref ResolverAddressB}

  ResolverRule:
    Type: AWS::Route53Resolver::ResolverRule
    Properties:
      RuleType: FORWARD
      DomainName: !Ref Zone
      ResolverEndpointId: !GetAtt ResolverEndpoint.ResolverEndpointId
      TargetIps:
        - {Ip: !GetAtt InterfaceA.PrimaryPrivateIpAddress, Port: "53"}
        - {Ip: !GetAtt InterfaceB.PrimaryPrivateIpAddress, Port: "53"}

  ResolverRuleAssociation:
    Type: AWS::Route53Resolver::ResolverRuleAssociation
    Properties:
      ResolverRuleId: !GetAtt ResolverRule.ResolverRuleId
      VPCId: !Ref VpcId

Outputs:
  SiteResolvers:
    Description: The value of `resolvers` in the Site object
    Value: !Sub "[${ResolverAddressA}/32, ${ResolverAddressB}/32]"
  GatewayAddresses:
    Description: The gateways' own addresses
    Value: !Sub "${InterfaceA.PrimaryPrivateIpAddress}, ${InterfaceB.PrimaryPrivateIpAddress}"
  RoleName:
    Description: Role of the instances, for further policies
    Value: !Ref Role

# Installs, uses, upgrades and removes the client on a disposable Windows machine.
# The current directory has selvedge-client.msi, upgrade.msi, and `selvedge` for Linux, which runs the cluster in WSL.
$ErrorActionPreference = 'Stop'
$PSNativeCommandUseErrorActionPreference = $true
$program = 'C:\Program Files\Selvedge\selvedge-client.exe'
$policy = 'HKLM:\SOFTWARE\Policies\Microsoft\Windows NT\DNSClient\DnsPolicyConfig'

function Invoke-Installer($arguments) {
    $msiexec = Start-Process msiexec -Wait -PassThru -ArgumentList "$arguments /qn /l*v installer.log"
    if ($msiexec.ExitCode) { throw "msiexec $arguments failed with $($msiexec.ExitCode)" }
}

function Wait-Until($what, $condition) {
    $deadline = (Get-Date).AddMinutes(2)
    while ((Get-Date) -lt $deadline) {
        try { if (& $condition) { return } } catch { Write-Host $_ }
        Start-Sleep 1
    }
    throw "timed out waiting for $what"
}

function Wait-Application {
    Wait-Until 'private names' { (& $program status) -match 'work in every program' }
    Wait-Until 'the application' { Clear-DnsClientCache; (curl.exe -fsS -m 5 http://shop.internal:8080) -eq 'shop' }
}

function Test-OnPath { [Environment]::GetEnvironmentVariable('PATH', 'Machine') -like '*\Selvedge*' }

Invoke-Installer '/i selvedge-client.msi CLUSTER=localhost:8443 PROXY=none'
if (-not (Test-OnPath)) { throw 'PATH was not changed' }
& $program selftest --all

Write-Host 'The service, with an empty group policy table'
wsl --install Ubuntu-24.04 --no-launch --web-download
Start-Process wsl -ArgumentList '-d Ubuntu-24.04 -u root bash cluster.sh selvedge code' -RedirectStandardError cluster.log
Wait-Until 'the cluster' { Test-Path code }
& $program enrol --web localhost:8443 --code (Get-Content code) --name runner --state C:\ProgramData\Selvedge\client
New-Item -Force $policy
Invoke-Installer '/i selvedge-client.msi SERVICE=1'
Wait-Application
$guid = (Get-NetAdapter Selvedge).InterfaceGuid
if ((Get-DnsClient -InterfaceAlias Selvedge).RegisterThisConnectionsAddress) { throw 'the adapter registers in DNS' }

Write-Host 'An upgrade'
Invoke-Installer '/i upgrade.msi'
Wait-Application
$settings = Get-ItemProperty HKLM:\Software\Selvedge
if ($settings.Cluster -ne 'localhost:8443' -or $settings.Proxy -ne 'none') { throw 'the upgrade lost the settings' }
if ((Get-NetAdapter Selvedge).InterfaceGuid -ne $guid) { throw 'the adapter has a new GUID' }

Write-Host 'Removal'
Invoke-Installer '/x upgrade.msi'
if (Test-Path $program) { throw 'the program was not removed' }
if (Test-OnPath) { throw 'PATH was not restored' }
if (Get-Service SelvedgeClient -ErrorAction Ignore) { throw 'the service was not removed' }
Wait-Until 'the removal of the adapter' { -not (Get-NetAdapter Selvedge -ErrorAction Ignore) }
Wait-Until 'the removal of the DNS rules' { -not (Get-DnsClientNrptPolicy | Where-Object Namespace -like '*internal') }

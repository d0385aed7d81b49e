//! Every kind of command. A new kind does not compile until it is listed here, and then fails until a step sends it.

use selvedge_domain::Body;

macro_rules! commands {
    (about_access: $($access:ident)*; others: $($other:ident)*;) => {
        /// Each of these must be accepted at least once.
        pub const ABOUT_ACCESS: &[&str] = &[$(stringify!($access)),*];
        /// These are sent with default fields.
        pub const OTHERS: &[&str] = &[$(stringify!($other)),*];

        pub fn name(body: &Body) -> &'static str {
            match body {
                $(Body::$access(_) => stringify!($access),)*
                $(Body::$other(_) => stringify!($other),)*
                #[cfg(feature = "next")]
                Body::RenameToken(_) => unreachable!("no release has this command"),
            }
        }

        pub fn others() -> Vec<Body> {
            vec![$(Body::$other(Default::default())),*]
        }
    };
}

commands! {
    about_access:
        Tick SetTime SetLimit Forget Apply Publish SetPhoneAccess SetPhoneKey AddPhone
        CreateUser ReplaceUser DeleteUser CreateGroup ChangeGroup DeleteGroup SetGroupRole InviteUsers
        AddUser ChangeUser AcceptInvitation Disable SetEndDate Expire
        CreateToken RevokeToken PutDirectory CreateEnrolKey RevokeEnrolKey Enrol Revoke DeleteRevoked RevokeMade
        LogIn LogOut LogOutBrowser ProviderLogout CreatePortalToken RevokePortalToken Join Leave RemoveEnded
        ReportFacts RequestAccess AnswerAccess SignOutUser AdoptMade ChangeCa;
    others:
        Misnamed InitCluster RaiseMinVersion RecoverOwner RewindTime RegisterClient PutBroker RemoveBroker DrainBroker
        PutSettings Release
        Availability MoveCursors CompactJournal KeepJournal PutSealingKey AddSecretKey ShareSecretKey ResealSecrets
        RequestReadmission Readmit Retire RecoverFromTheft ChangeUpdates AdvanceUpdate
        CertificateIssued MoveConnector DeleteConnector AssignAddress ReportInventory SetMode ConfirmMode CutSessions
        PutCheckpointKey ReportRollback RecordAlerts RecordMail RecordSightings ChangeSync SetAutopilot GrantOffline
        ConfirmLogins AskLoginCode AnswerLoginCode ChangePasskeys UseAccount OrderCertificate PublishSigningKey ShareChallenge
        MarkAudited ApproveDevice ChangePassword AddServerKey SwitchServerKey DropServerKey SettleNames Locate
        Suspend RecordProvisioning ChangeDirectory;
}
